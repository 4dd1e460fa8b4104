package daemons

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLookupUsersParsesPasswd(t *testing.T) {
	path := filepath.Join(t.TempDir(), "passwd")
	const passwd = "root:x:0:0::/:\n" +
		"postfix:x:108:113::/:\n" +
		"postfixx:x:5:5::/:\n" + // a similar name
		"bad\n" + // no fields
		"exim:x:-1:1::/:\n" // an invalid UID
	must(t, os.WriteFile(path, []byte(passwd), 0o644))

	got := lookupUsers(path, []string{"postfix", "exim"})
	if want := []uint32{108}; !slices.Equal(got, want) {
		t.Errorf("lookupUsers(postfix, exim) = %v, want %v", got, want)
	}

	if got := lookupUsers(path+".none", []string{"postfix"}); got != nil {
		t.Errorf("lookupUsers in a missing file = %v, want nil", got)
	}
}
