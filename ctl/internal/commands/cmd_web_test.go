package commands

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestWebURLSecretIsNotLoggedToJournal checks that the URL with its secret key is printed for a user, but written to a
// file when running as a service.
func TestWebURLSecretIsNotLoggedToJournal(t *testing.T) {
	const address = "http://127.0.0.1:8025/key/SECRET"
	var out bytes.Buffer
	t.Setenv("RUNTIME_DIRECTORY", "")
	if err := newCtl(&out, &out).announceURL(address); err != nil || !strings.Contains(out.String(), address+"\n") {
		t.Errorf("interactive: error %v, output %s", err, &out)
	}
	out.Reset()
	dir := t.TempDir()
	t.Setenv("RUNTIME_DIRECTORY", dir)
	if err := newCtl(&out, &out).announceURL(address); err != nil || strings.Contains(out.String(), "SECRET") {
		t.Errorf("as a service: error %v, output %s", err, &out)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "address")); err != nil || string(b) != address+"\n" {
		t.Errorf("address file: error %v, contents %s", err, b)
	}
}
