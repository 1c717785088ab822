from crashcheck_fixture import crashcheck

# Put your own program here. Take the sync out to see a finding.
SAVE = 'cd "$0" && echo new > tmp && sync tmp && mv tmp conf'


def test_no_crash_empties_conf(crashcheck, tmp_path):
    (tmp_path / "conf").write_text("old\n")
    crashcheck(tmp_path, ["sh", "-c", SAVE, tmp_path], "--check", "test -s conf")
