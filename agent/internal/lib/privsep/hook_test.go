package privsep

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// writeScript writes a shell script and returns its path.
func writeScript(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// A hook that fails, prints too much, hangs or is writable by other users does no harm.
func TestFaultyOrUnsafeHookIsContained(t *testing.T) {
	run := func(path string) string {
		t.Helper()
		c := HookCall{Program: path, Node: "mx1", Args: []string{"listed", "198.18.0.25", "bl.example.net", "", ""}}
		if _, err := c.run(t.Context(), os.Geteuid()); err != nil {
			return err.Error()
		}
		return ""
	}
	changed := func(path string, err error) string {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return path
	}
	open := writeScript(t, "true")
	data := writeScript(t, "true")
	other := writeScript(t, "true")
	changed(open, os.Chmod(open, 0o777))
	changed(data, os.Chmod(data, 0o644))
	replaced := filepath.Join(t.TempDir(), "open", "hook")
	changed(replaced, errors.Join(os.Mkdir(filepath.Dir(replaced), 0o755), os.WriteFile(replaced, []byte("#!/bin/sh\n"), 0o755), os.Chmod(filepath.Dir(replaced), 0o777)))
	link := filepath.Join(t.TempDir(), "hook")
	changed(link, os.Symlink(replaced, link))
	safeLink := filepath.Join(t.TempDir(), "good")
	changed(safeLink, os.Symlink(writeScript(t, "true"), safeLink))
	if testenv.Root.IsMet() {
		changed(other, os.Chown(other, 12345, 0))
	} else {
		other = open
	}
	for path, want := range map[string]string{
		writeScript(t, "true"):                                               "",
		writeScript(t, "yes | head -c 1000000; exit 3"):                      "exit status 3",
		writeScript(t, `test $# = 5 && test -z "$4$5" && test "$HOME" = ""`): "",
		writeScript(t, `test "$(env | cut -d= -f1 | grep -vE '^(PWD|SHLVL|_|OLDPWD)$' | sort | tr '\n' ' ')" = "LC_ALL MXSHIELD_NODE PATH "`): "",
		open: "other than its owner", "/nowhere/hook": "no such file", t.TempDir(): "not an executable file", data: "not an executable file",
		replaced: "other than its owner", link: "other than its owner", safeLink: "", other: map[bool]string{true: "owned by UID 12345", false: "other than its owner"}[testenv.Root.IsMet()],
	} {
		if got := run(path); want == "" && got != "" || !strings.Contains(got, want) || len(got) > 500 {
			t.Errorf("%s: %.500q, want %q", path, got, want)
		}
	}
	// A hook that hangs is killed together with its child, which holds the output pipe open.
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := (&HookCall{Program: writeScript(t, "sleep 1000 & sleep 1000")}).run(ctx, os.Geteuid()); err == nil {
		t.Error("a hanging hook returned no error")
	}
}

func TestServeHookRunsOnlyConfiguredPrograms(t *testing.T) {
	testenv.Require(t, testenv.Root)
	out := filepath.Join(t.TempDir(), "out")
	named := writeScript(t, `printf '%s|' "$@" "$MXSHIELD_NODE" | tee `+out)
	call := func(text string) string {
		t.Helper()
		client, server := net.Pipe()
		defer client.Close()
		go func() { _, _ = client.Write([]byte(text)) }()
		done := make(chan error, 1)
		go func() {
			defer server.Close()
			done <- ServeHook(t.Context(), server, func() (HookPermissions, error) {
				return HookPermissions{Programs: []string{"", named}}, nil
			})
		}()
		var a hookResponse
		err := json.NewDecoder(client).Decode(&a)
		if serr := <-done; serr != nil {
			return serr.Error()
		}
		if err != nil {
			t.Error(err)
		}
		if b, _ := os.ReadFile(out); a.Output != string(b) {
			t.Errorf("the response has the output %q, want %q", a.Output, b)
		}
		return a.Error
	}
	for _, c := range []struct{ call, wantErr, out string }{
		{`{"program": "` + named + `", "check": true}`, "", ""},
		{`{"program": "` + named + `", "args": ["-rf $HOME", "", "a\"b"], "node": "mx1"}`, "", `-rf $HOME||a"b|mx1|`},
		{`{"program": "/bin/sh", "args": ["-c", "true"]}`, "not a configured hook", ""},
		{`{"program": "", "args": []}`, "not a configured hook", ""},
		{`{"program": "` + filepath.Dir(named) + `/../` + filepath.Base(filepath.Dir(named)) + `/hook"}`, "not a configured hook", ""},
		{`GET / HTTP/1.0` + "\n", "cannot read the hook request", ""},
	} {
		_ = os.Remove(out)
		if got := call(c.call); !strings.Contains(got, c.wantErr) || c.wantErr == "" && got != "" {
			t.Errorf("%s: %q", c.call, got)
		}
		if b, _ := os.ReadFile(out); string(b) != c.out {
			t.Errorf("%s: the program got %q", c.call, b)
		}
	}
}
