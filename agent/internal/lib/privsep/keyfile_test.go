package privsep

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A key is the first line of a file that is not world-readable, and it never appears in an error.
func TestReadKeyFileValidatesModeAndContent(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "key")
	for text, c := range map[string]struct {
		mode         os.FileMode
		key, wantErr string
	}{
		"s3cret\n":                         {0o640, "s3cret", ""},
		" s3cret\r\n# from the web page\n": {0o600, "s3cret", ""},
		"s3cret":                           {0o644, "", "accessible to all users"},
		"":                                 {0o600, "", "not a valid key"},
		"\ns3cret\n":                       {0o600, "", "not a valid key"},
		"key: s3cret\n":                    {0o600, "", "not a valid key"},
		strings.Repeat("s3cret", maxKeyFileSize/6+1): {0o600, "", "not a key file"},
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, c.mode); err != nil {
			t.Fatal(err)
		}
		key, err := ReadKeyFile(path)
		if key != c.key || (err == nil) != (c.wantErr == "") || err != nil && (!strings.Contains(err.Error(), c.wantErr) || strings.Contains(err.Error(), "s3cret")) {
			t.Errorf("%.20q %o: %q, %v", text, c.mode, key, err)
		}
	}
	for _, other := range []string{dir, filepath.Join(dir, "missing")} {
		if key, err := ReadKeyFile(other); err == nil {
			t.Errorf("%s: %q", other, key)
		}
	}
}
