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
	tooLong := strings.Repeat("s3cret", maxKeyFileSize/len("s3cret")+1)
	for text, tt := range map[string]struct {
		mode         os.FileMode
		key, wantErr string
	}{
		"s3cret\n":                         {0o640, "s3cret", ""},
		" s3cret\r\n# from the web page\n": {0o600, "s3cret", ""},
		"s3cret":                           {0o644, "", "accessible to all users"},
		"":                                 {0o600, "", "not a valid key"},
		"\ns3cret\n":                       {0o600, "", "not a valid key"},
		"key: s3cret\n":                    {0o600, "", "not a valid key"},
		tooLong:                            {0o600, "", "not a key file"},
	} {
		must(t, os.WriteFile(path, []byte(text), 0o600), os.Chmod(path, tt.mode))

		key, err := ReadKeyFile(path)
		if key != tt.key || !matchesError(errorText(err), tt.wantErr) {
			t.Errorf("ReadKeyFile of %.20q with mode %o = %q, %v; want %q, %q",
				text, tt.mode, key, err, tt.key, tt.wantErr)
		}
		if strings.Contains(errorText(err), "s3cret") {
			t.Errorf("the error contains the key: %v", err)
		}
	}

	for _, other := range []string{dir, filepath.Join(dir, "missing")} {
		if key, err := ReadKeyFile(other); err == nil {
			t.Errorf("ReadKeyFile(%s) = %q, want an error", other, key)
		}
	}
}
