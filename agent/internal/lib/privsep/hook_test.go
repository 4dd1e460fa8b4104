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
)

// script returns the path of a program for the shell.
func script(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestProgram: a program that fails, prints too much, hangs, or can be changed by anybody, does no harm.
func TestProgram(t *testing.T) {
	run := func(path string) string {
		t.Helper()
		c := HookCall{Program: path, Node: "mx1", Args: []string{"listed", "198.18.0.25", "bl.example.net", "", ""}}
		if err := c.run(t.Context(), os.Geteuid()); err != nil {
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
	open, data, other := script(t, "true"), script(t, "true"), script(t, "true")
	changed(open, os.Chmod(open, 0o777))
	changed(data, os.Chmod(data, 0o644))
	replaced := filepath.Join(t.TempDir(), "open", "hook")
	changed(replaced, errors.Join(os.Mkdir(filepath.Dir(replaced), 0o755), os.WriteFile(replaced, []byte("#!/bin/sh\n"), 0o755), os.Chmod(filepath.Dir(replaced), 0o777)))
	link := filepath.Join(t.TempDir(), "hook")
	changed(link, os.Symlink(replaced, link))
	elsewhere := filepath.Join(t.TempDir(), "good")
	changed(elsewhere, os.Symlink(script(t, "true"), elsewhere))
	if os.Geteuid() == 0 {
		changed(other, os.Chown(other, 12345, 0))
	} else {
		other = open
	}
	for path, want := range map[string]string{
		script(t, "true"):                                               "",
		script(t, "yes | head -c 1000000; exit 3"):                      "exit status 3",
		script(t, `test $# = 5 && test -z "$4$5" && test "$HOME" = ""`): "",
		script(t, `test "$(env | cut -d= -f1 | grep -vE '^(PWD|SHLVL|_|OLDPWD)$' | sort | tr '\n' ' ')" = "LC_ALL MXSHIELD_NODE PATH "`): "",
		open: "others than its owner", "/nowhere/hook": "no such file", t.TempDir(): "no program", data: "no program",
		replaced: "others than its owner", link: "others than its owner", elsewhere: "", other: map[bool]string{true: "belongs to user 12345", false: "others than"}[os.Geteuid() == 0],
	} {
		if got := run(path); want == "" && got != "" || !strings.Contains(got, want) || len(got) > 500 {
			t.Errorf("%s: %.500q, want %q", path, got, want)
		}
	}
	// A program that hangs is ended together with its child, which keeps its output open.
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if err := (&HookCall{Program: script(t, "sleep 1000 & sleep 1000")}).run(ctx, os.Geteuid()); err == nil {
		t.Error("it has ended well")
	}
}

// TestServe: as root it runs what the config names, and nothing else, whatever the agent asks for.
func TestServe(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("skipped: it needs programs that belong to root")
	}
	out := filepath.Join(t.TempDir(), "out")
	named := script(t, `printf '%s|' "$@" "$MXSHIELD_NODE" >`+out)
	ask := func(text string) string {
		t.Helper()
		us, it := net.Pipe()
		defer us.Close()
		go func() { _, _ = us.Write([]byte(text)) }()
		done := make(chan error, 1)
		go func() {
			defer it.Close()
			done <- ServeHook(t.Context(), it, func() (HookPermissions, error) { return HookPermissions{Programs: []string{"", named}}, nil })
		}()
		var a answer
		err := json.NewDecoder(us).Decode(&a)
		if serr := <-done; serr != nil {
			return serr.Error()
		}
		if err != nil {
			t.Error(err)
		}
		return a.Error
	}
	for _, c := range []struct{ call, says, out string }{
		{`{"program": "` + named + `", "check": true}`, "", ""},
		{`{"program": "` + named + `", "args": ["-rf $HOME", "", "a\"b"], "node": "mx1"}`, "", `-rf $HOME||a"b|mx1|`},
		{`{"program": "/bin/sh", "args": ["-c", "true"]}`, "names no program", ""},
		{`{"program": "", "args": []}`, "names no program", ""},
		{`{"program": "` + filepath.Dir(named) + `/../` + filepath.Base(filepath.Dir(named)) + `/hook"}`, "names no program", ""},
		{`GET / HTTP/1.0` + "\n", "read the call", ""},
	} {
		_ = os.Remove(out)
		if got := ask(c.call); !strings.Contains(got, c.says) || c.says == "" && got != "" {
			t.Errorf("%s: %q", c.call, got)
		}
		if b, _ := os.ReadFile(out); string(b) != c.out {
			t.Errorf("%s: the program got %q", c.call, b)
		}
	}
}
