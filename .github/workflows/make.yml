# The other workflows call this one to run a tier, or some of its suites.
name: Make

on:
  workflow_call:
    inputs:
      target:
        type: string
        required: true
      suites:
        type: string
        default: ""

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    env:
      TARGET: ${{ inputs.target }}
      SUITES: ${{ inputs.suites }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The suite `upgrade` builds the previous release from the history.
          fetch-depth: 0
      - run: .github/prepare-runner
      - run: .github/in-debian make "$TARGET" SUITES="$SUITES"
        # GitHub ends a job after six hours, and its logs must be saved before that.
        timeout-minutes: 335
      - name: Pack the logs, which belong to root
        if: failure()
        run: sudo tar --create --gzip --file logs.tar.gz --directory build logs
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs ${{ inputs.target }} ${{ inputs.suites }} ${{ github.run_attempt }}
          path: logs.tar.gz
          retention-days: 14
