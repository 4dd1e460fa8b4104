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

// writeUnderRoot writes the lines of a file at path below root, and returns its full path.
func writeUnderRoot(t *testing.T, root, path, text string) string {
	t.Helper()
	path = filepath.Join(root, path)
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text+"\n"), 0o644))
	return path
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
