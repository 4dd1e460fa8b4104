package mtaconf

import (
	"os"
	"path/filepath"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeCommand writes a shell script that replaces a command, and returns its path.
func fakeCommand(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fake")
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	return path
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
