package web

import (
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// createKey calls CreateProxyKey, and returns the key as nginx would read it.
func createKey(t *testing.T, dir string) string {
	t.Helper()
	if err := CreateProxyKey(dir); err != nil {
		t.Fatalf("CreateProxyKey: %v", err)
	}

	config, err := os.ReadFile(filepath.Join(dir, "nginx-key.conf"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSuffix(strings.Fields(string(config))[2], ";")
}

// serveWithKey serves the helpdesk UI on a Unix socket, and trusts no user. It returns a client without the key.
func serveWithKey(t *testing.T, o Options) *testClient {
	o.Socket, _ = runAgent(t, newFakeAgent(t))
	o.Listen = filepath.Join(t.TempDir(), "web.sock")
	startServer(t, o)
	return &testClient{t, o.Listen, http.Header{roleHeader: {roleHelpdesk}, userHeader: {"alice"}}}
}

// withKey returns a client that also sends the given key.
func (c *testClient) withKey(key string) *testClient {
	header := c.header.Clone()
	header.Set(keyHeader, key)
	return c.withHeader(header)
}

func TestUnixSocketRequiresProxyKey(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "keys")
	page := serveWithKey(t, Options{KeyDir: dir})

	// Nothing is accepted while there is no key.
	page.get("/").want(http.StatusForbidden, "--create-key")
	page.withKey("guess").get("/").want(http.StatusForbidden, "--create-key")

	key := createKey(t, dir)
	page.withKey(key).get("/").want(http.StatusOK, "alice, helpdesk")

	publicHash := strings.TrimSpace(hashKey(key))
	for _, wrong := range []string{"", key[1:], key + "A", publicHash} {
		response := page.withKey(wrong).get("/")
		response.want(http.StatusForbidden, "include /etc/mxshield-web/nginx-*.conf;")
		wantLacks(t, "error page", response.text, key)
	}
}

func TestProxyKeyIsPrivateAndReplacedOnlyIfIncomplete(t *testing.T) {
	modes := map[string]fs.FileMode{"nginx-key.conf": 0o600, "apache-key.conf": 0o600, keyHashFile: 0o644}
	dir := t.TempDir()
	page := serveWithKey(t, Options{KeyDir: dir})
	key := createKey(t, dir)

	for name, want := range modes {
		path := filepath.Join(dir, name)
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode() != want {
			t.Errorf("%s has the mode %s, want %s", name, info.Mode(), want)
		}
		if createKey(t, dir) != key {
			t.Error("a complete key was replaced")
		}

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		oldKey := key
		key = createKey(t, dir)
		page.withKey(oldKey).get("/").want(http.StatusForbidden)
		page.withKey(key).get("/").want(http.StatusOK)
	}
}

func TestLockoutIsReportedUntilProxySendsKey(t *testing.T) {
	dir := t.TempDir()
	key := createKey(t, dir)
	marker := filepath.Join(dir, "marker")
	page := serveWithKey(t, Options{KeyDir: dir, LockoutMarker: marker})

	for _, step := range []struct {
		name       string
		client     *testClient
		wantMarker bool
	}{
		{"a health check", page.withHeader(http.Header{}), false},
		{"a proxy without the key", page, true},
		{"a proxy with the key", page.withKey(key), false},
		{"another program", page, false},
	} {
		step.client.get("/")
		if _, err := os.Stat(marker); (err == nil) != step.wantMarker {
			t.Errorf("after a request of %s, the marker exists: %t, want %t", step.name, err == nil, step.wantMarker)
		}
	}
}
