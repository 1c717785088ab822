# A new advisory fails this workflow and the release. It does not fail the gate, because no pull request has caused it.
name: advisories
on:
  schedule:
    - cron: "43 4 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: .ci/deny --advisories
