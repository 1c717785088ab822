package crashcheck

import (
	"os"
	"testing"
)

// Put your own program here. Take the sync out to see a finding.
const save = `cd "$0" && echo new > tmp && sync tmp && mv tmp conf`

func TestNoCrashEmptiesConf(t *testing.T) {
	directory := t.TempDir()
	if err := os.WriteFile(directory+"/conf", []byte("old\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	Run(t, directory, []string{"sh", "-c", save, directory}, "--check", "test -s conf")
}
