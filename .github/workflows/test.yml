name: Test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tier:
    strategy:
      fail-fast: false
      matrix:
        target: [lint, test, e2e]
    uses: ./.github/workflows/make.yml
    with:
      target: ${{ matrix.target }}
