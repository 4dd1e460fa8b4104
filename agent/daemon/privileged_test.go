package daemon

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// Root writes the cluster key only if no other user could have redirected the path or changed the config.
func TestRootHelperWritesOnlyTrustedKeyFile(t *testing.T) {
	testenv.Require(t, testenv.Root)
	const nobody = 65534

	for name, tt := range map[string]struct {
		notRoots  string // the entry that belongs to another user
		isWritten bool
	}{
		"all of root":            {isWritten: true},
		"user's link to the key": {notRoots: "link"},
		"user's config":          {notRoots: "mxshield.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			at := func(name string) string { return filepath.Join(dir, name) }
			oldKey := gossip.NewKey() + "\n"
			err := errors.Join(
				os.WriteFile(at("key"), []byte(oldKey), 0o600),
				os.Symlink("key", at("link")),
				os.WriteFile(at("mxshield.yaml"), []byte("cluster: {name: mx1, key_file: "+at("link")+"}\n"), 0o644),
			)
			if tt.notRoots != "" {
				err = errors.Join(err, os.Lchown(at(tt.notRoots), nobody, nobody))
			}

			var conn bytes.Buffer
			err = errors.Join(err, json.NewEncoder(&conn).Encode(privsep.HookCall{ClusterKeys: gossip.NewKey()}))
			if err := errors.Join(err, serveHook(t.Context(), &conn, at("mxshield.yaml"))); err != nil {
				t.Fatal(err)
			}

			got, _ := os.ReadFile(at("key"))
			if isWritten := string(got) != oldKey; isWritten != tt.isWritten {
				t.Errorf("key written = %t, want %t; response: %s", isWritten, tt.isWritten, &conn)
			}
		})
	}
}
