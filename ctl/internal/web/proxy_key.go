package web

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"sync"

	"github.com/google/renameio/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// The user ID of a web server does not identify the reverse proxy, because the scripts of websites often run as the
// same user. The proxy therefore sends a key in a header.
//
// The key exists only in config files for nginx and Apache, which read them as root before they drop their privileges.
// This server needs only the key's hash. The key is random, so its hash is no secret.

// DefaultKeyDir is the directory for the reverse proxy's key. It is not in /etc/mxshield, which the server cannot read.
const DefaultKeyDir = "/etc/mxshield-web"

const (
	keyHeader   = "Mxshield-Key"
	keyHashFile = "key.sha256"
)

// proxyConfigs maps the name of each file that a reverse proxy includes to a format for the key. Apache may answer a
// TRACE request itself, with a copy of the headers.
var proxyConfigs = map[string]string{
	"nginx-key.conf":  "proxy_set_header " + keyHeader + " %s;\n",
	"apache-key.conf": "RequestHeader set " + keyHeader + ` %s "expr=%%{REQUEST_METHOD} != 'TRACE'"` + "\n",
}

var errNoProxyKey = &control.Error{
	Status: http.StatusForbidden,
	Text:   "the reverse proxy did not send the correct key",
	Hint: "Ask the server administrator to " + control.ProxyKeyRemedy + ". " +
		"If there is no such file, `sudo mxshieldctl web --create-key` creates it",
}

// CreateProxyKey writes a new key for the reverse proxy to dir, unless all files of a key exist.
func CreateProxyKey(dir string) error {
	if hasKeyFiles(dir) {
		return nil
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o755); err != nil { // regardless of the umask
		return err
	}

	// The hash is removed first and written last, so that the next call repeats one that was interrupted.
	if err := os.Remove(filepath.Join(dir, keyHashFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	write := func(name, text string, mode fs.FileMode) error {
		path := filepath.Join(dir, name)
		exactMode := renameio.WithStaticPermissions(mode) // ignores the umask and the mode of an existing file
		return renameio.WriteFile(path, []byte(text), mode, renameio.WithTempDir(dir), exactMode)
	}
	key := rand.Text()
	for name, format := range proxyConfigs {
		if err := write(name, fmt.Sprintf(format, key), 0o600); err != nil {
			return err
		}
	}
	return write(keyHashFile, hashKey(key), 0o644)
}

// hasKeyFiles reports whether dir has all the files that CreateProxyKey writes.
func hasKeyFiles(dir string) bool {
	for name := range proxyConfigs {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			return false
		}
	}
	_, err := os.Stat(filepath.Join(dir, keyHashFile))
	return err == nil
}

// hashKey returns the content of keyHashFile for a key.
func hashKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:]) + "\n"
}

// hasProxyKey reports whether r has the proxy's key. It reads the hash each time, so a new key needs no restart.
func (s *Server) hasProxyKey(r *http.Request) bool {
	key := r.Header.Get(keyHeader)
	if key == "" {
		return false
	}

	want, err := os.ReadFile(filepath.Join(s.KeyDir, keyHashFile))
	if err != nil {
		s.Log.Warn("cannot check the reverse proxy's key", "error", err)
		return false
	}
	return subtle.ConstantTimeCompare([]byte(hashKey(key)), want) == 1
}

// A lockoutMarker is a file that tells the agent that the reverse proxy seems to lack the key. The file exists from the
// first rejected request to the first accepted one. After that, a rejected request is that of another program.
type lockoutMarker struct {
	path string // empty if there is no such file

	mu          sync.Mutex
	hasAccepted bool
}

// record creates or removes the file after a request was checked.
func (m *lockoutMarker) record(isAccepted bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.path == "" || m.hasAccepted {
		return nil
	}
	if !isAccepted {
		return os.WriteFile(m.path, nil, 0o600)
	}

	m.hasAccepted = true
	if err := os.Remove(m.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
