package daemons

import (
	"fmt"
	"os"
	"path/filepath"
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
	must(t, os.WriteFile(path, []byte("root:x:0:0::/:\npostfix:x:108:113::/:\npostfixx:x:5:5::/:\nbad\nexim:x:-1:1::/:\n"), 0o644))
	if got := fmt.Sprint(lookupUsers(path, []string{"postfix", "exim"})); got != "[108]" {
		t.Error(got)
	}
	if got := lookupUsers(path+".none", []string{"postfix"}); got != nil {
		t.Error(got)
	}
}
