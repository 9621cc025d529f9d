# `make test-all` would not fit into the six hours of one job, so it runs in parts.
name: Test all

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    # Nobody should pay for so many hours without having asked for them.
    if: github.event_name == 'workflow_dispatch' || vars.TEST_WEEKLY == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - id: list
        run: |
          parts=$(make test-all-parts)
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suites: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/make.yml
    with:
      target: test-all
      suites: ${{ matrix.suites }}
