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

// must fails the test if one of the setup steps has failed.
func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// errorText returns the message of err, or "" if it is nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// matchesError reports whether an error message contains want. An empty want requires an empty message.
func matchesError(got, want string) bool {
	if want == "" {
		return got == ""
	}
	return strings.Contains(got, want)
}

// writeScript writes a shell script and returns its path.
func writeScript(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755))
	return path
}

// A hook that fails, prints too much, hangs or is writable by other users does no harm.
func TestFaultyOrUnsafeHookIsContained(t *testing.T) {
	const unsafeMode = "other than its owner"

	writable := writeScript(t, "true")
	notExecutable := writeScript(t, "true")
	inWritableDir := writeScript(t, "true")
	unsafeLink := filepath.Join(t.TempDir(), "hook")
	safeLink := filepath.Join(t.TempDir(), "good")
	must(t,
		os.Chmod(writable, 0o777),
		os.Chmod(notExecutable, 0o644),
		os.Chmod(filepath.Dir(inWritableDir), 0o777),
		os.Symlink(inWritableDir, unsafeLink),
		os.Symlink(writeScript(t, "true"), safeLink),
	)

	verbose := writeScript(t, "yes | head -c 1000000; exit 3")
	checkArgs := writeScript(t, `test $# = 5 && test -z "$4$5" && test "$HOME" = ""`)
	checkEnv := writeScript(t, `names=$(env | cut -d= -f1 | grep -vE '^(PWD|SHLVL|_|OLDPWD)$' | sort | tr '\n' ' ')
		test "$names" = "LC_ALL MXSHIELD_NODE PATH "`)

	wantErrors := map[string]string{
		writeScript(t, "true"): "",
		checkArgs:              "",
		checkEnv:               "",
		safeLink:               "",
		verbose:                "exit status 3",
		"/nowhere/hook":        "no such file",
		t.TempDir():            "not an executable file",
		notExecutable:          "not an executable file",
		writable:               unsafeMode,
		inWritableDir:          unsafeMode,
		unsafeLink:             unsafeMode,
	}
	if testenv.Root.IsMet() {
		foreign := writeScript(t, "true")
		must(t, os.Chown(foreign, 12345, 0))
		wantErrors[foreign] = "owned by UID 12345"
	}

	for path, want := range wantErrors {
		call := HookCall{Program: path, Node: "mx1", Args: []string{"listed", "198.18.0.25", "bl.example.net", "", ""}}
		_, err := call.run(t.Context(), os.Geteuid())
		if got := errorText(err); !matchesError(got, want) || len(got) > 500 {
			t.Errorf("run(%s) returned error %.500q, want %q in at most 500 bytes", path, got, want)
		}
	}

	// A hook that hangs is killed together with its child, which holds the output pipe open.
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	hanging := HookCall{Program: writeScript(t, "sleep 1000 & sleep 1000")}
	if _, err := hanging.run(ctx, os.Geteuid()); err == nil {
		t.Error("a hanging hook returned no error")
	}
}

func TestServeHookRunsOnlyConfiguredPrograms(t *testing.T) {
	testenv.Require(t, testenv.Root)
	out := filepath.Join(t.TempDir(), "out")
	configured := writeScript(t, `printf '%s|' "$@" "$MXSHIELD_NODE" | tee `+out)

	call := func(text string) string {
		t.Helper()
		client, server := net.Pipe()
		defer client.Close()
		go func() { _, _ = client.Write([]byte(text)) }()
		done := make(chan error, 1)
		go func() {
			defer server.Close()
			done <- ServeHook(t.Context(), server, func() (HookPermissions, error) {
				return HookPermissions{Programs: []string{"", configured}}, nil
			})
		}()

		var response hookResponse
		err := json.NewDecoder(client).Decode(&response)
		if serveErr := <-done; serveErr != nil {
			return serveErr.Error()
		}
		if err != nil {
			t.Errorf("cannot decode the response: %v", err)
		}
		if written, _ := os.ReadFile(out); response.Output != string(written) {
			t.Errorf("the response has the output %q, want %q", response.Output, written)
		}
		return response.Error
	}

	indirect := filepath.Dir(configured) + "/../" + filepath.Base(filepath.Dir(configured)) + "/hook"
	for _, tt := range []struct{ call, wantErr, out string }{
		{`{"program": "` + configured + `", "check": true}`, "", ""},
		{
			`{"program": "` + configured + `", "args": ["-rf $HOME", "", "a\"b"], "node": "mx1"}`,
			"",
			`-rf $HOME||a"b|mx1|`,
		},
		{`{"program": "/bin/sh", "args": ["-c", "true"]}`, "not a configured hook", ""},
		{`{"program": "", "args": []}`, "not a configured hook", ""},
		{`{"program": "` + indirect + `"}`, "not a configured hook", ""},
		{`GET / HTTP/1.0` + "\n", "cannot read the hook request", ""},
	} {
		_ = os.Remove(out)
		if got := call(tt.call); !matchesError(got, tt.wantErr) {
			t.Errorf("request %s returned error %q, want %q", tt.call, got, tt.wantErr)
		}
		if written, _ := os.ReadFile(out); string(written) != tt.out {
			t.Errorf("request %s passed %q to the program, want %q", tt.call, written, tt.out)
		}
	}
}
