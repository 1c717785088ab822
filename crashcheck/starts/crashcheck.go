// Package crashcheck tries in a test what a crash does to the files of a program.
package crashcheck

import (
	"errors"
	"os/exec"
	"testing"
)

// Run runs `crashcheck test`. All but a pass fails the test, with the report, at the line that called.
func Run(t testing.TB, directory string, command []string, options ...string) {
	t.Helper()
	words := append([]string{"test", "--dir", directory}, options...)
	words = append(append(words, "--"), command...)
	report, err := exec.Command("crashcheck", words...).CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		t.Fatal("crashcheck does not start: install it, and put it on the PATH")
	} else if err != nil {
		t.Fatalf("crashcheck ended with %v\n%s", err, report)
	}
}
