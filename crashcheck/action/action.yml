name: crashcheck
description: Tries what a crash can leave of a program's files, fails at a new finding, and uploads a page that explains it.
inputs:
  run:
    description: The workload, as a command for sh
    required: true
  dir:
    description: The directory that it writes to
    required: true
  check:
    description: The command that checks a state
    default: ""
  ratchet:
    description: The file of known findings
    default: crashcheck-known.json
  options:
    description: More options of `crashcheck test`, separated by spaces
    default: ""
  artifact:
    description: The name under which the page is uploaded
    default: crashcheck
outputs:
  reports:
    description: The directory with page.html, junit.xml and, if there was no ratchet, known.json
    value: ${{ steps.test.outputs.reports }}
runs:
  using: composite
  steps:
    - id: test
      shell: bash
      run: '"$GITHUB_ACTION_PATH/run"'
      env:
        INPUT_RUN: ${{ inputs.run }}
        INPUT_DIR: ${{ inputs.dir }}
        INPUT_CHECK: ${{ inputs.check }}
        INPUT_RATCHET: ${{ inputs.ratchet }}
        INPUT_OPTIONS: ${{ inputs.options }}
    - if: ${{ !cancelled() && steps.test.outputs.reports }}
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.artifact }}
        path: ${{ steps.test.outputs.reports }}
