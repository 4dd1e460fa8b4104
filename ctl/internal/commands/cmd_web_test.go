package commands

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestWebURLSecretIsNotLoggedToJournal checks that the URL with its secret key is printed for a user, but written to a
// file when running as a service.
func TestWebURLSecretIsNotLoggedToJournal(t *testing.T) {
	const address = "http://127.0.0.1:8025/key/SECRET"

	// Run by a user.
	var out bytes.Buffer
	t.Setenv("RUNTIME_DIRECTORY", "")
	if err := newCtl(&out, &out).announceURL(address); err != nil {
		t.Fatalf("announceURL for a user: %v", err)
	}
	wantContains(t, "output for a user", out.String(), address+"\n")

	// Run by systemd.
	out.Reset()
	dir := t.TempDir()
	t.Setenv("RUNTIME_DIRECTORY", dir)
	if err := newCtl(&out, &out).announceURL(address); err != nil {
		t.Fatalf("announceURL for a service: %v", err)
	}
	wantLacks(t, "output of a service", out.String(), "SECRET")

	saved, err := os.ReadFile(filepath.Join(dir, "address"))
	if err != nil {
		t.Fatal(err)
	}
	if want := address + "\n"; string(saved) != want {
		t.Errorf("the address file contains %q, want %q", saved, want)
	}
}

func TestHelpdeskPageTrustsNoUserByDefault(t *testing.T) {
	saved := defaultProxyUsers
	t.Cleanup(func() { defaultProxyUsers = saved })
	defaultProxyUsers = []string{"root"} // it exists on every machine

	for _, tt := range []struct {
		names    []string
		isPublic bool
		want     []uint32
	}{
		{isPublic: false, want: nil},
		{isPublic: true, want: []uint32{0}},
		{names: []string{"root"}, isPublic: false, want: []uint32{0}},
	} {
		got, err := lookupProxyUIDs(tt.names, tt.isPublic)
		if err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("lookupProxyUIDs(%q, %t) = %v, %v; want %v", tt.names, tt.isPublic, got, err, tt.want)
		}
	}
}
