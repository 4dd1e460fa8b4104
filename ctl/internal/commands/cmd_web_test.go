package commands

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestTellAddress: a person reads the address of the page with its key. A service does not print it, because the journal would keep it.
func TestTellAddress(t *testing.T) {
	const address = "http://127.0.0.1:8025/key/SECRET"
	var out bytes.Buffer
	t.Setenv("RUNTIME_DIRECTORY", "")
	if err := newCtl(&out, &out).tellAddress(address); err != nil || !strings.Contains(out.String(), address+"\n") {
		t.Errorf("%v, a person reads %s", err, &out)
	}
	out.Reset()
	dir := t.TempDir()
	t.Setenv("RUNTIME_DIRECTORY", dir)
	if err := newCtl(&out, &out).tellAddress(address); err != nil || strings.Contains(out.String(), "SECRET") {
		t.Errorf("%v, the journal gets %s", err, &out)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "address")); err != nil || string(b) != address+"\n" {
		t.Errorf("%v, the file has %s", err, b)
	}
}
