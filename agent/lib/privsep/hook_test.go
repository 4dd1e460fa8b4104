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

// A hook that fails, prints too much or is writable by other users does no harm.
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
	// These scripts fail unless they get exactly the five arguments, and none of the agent's environment.
	checkArgs := writeScript(t, `test $# = 5 && test -z "$4$5" && test "$HOME" = ""`)
	checkEnv := writeScript(t, `names=$(env | cut -d= -f1 | grep -vE '^(PWD|SHLVL|_|OLDPWD)$' | sort | tr '\n' ' ')
		test "$names" = "LC_ALL MXSHIELD_NODE PATH "`)

	type testCase struct{ name, program, wantErr string }
	tests := []testCase{
		{"succeeds", writeScript(t, "true"), ""},
		{"checks its arguments", checkArgs, ""},
		{"checks its environment", checkEnv, ""},
		{"is a link to a safe file", safeLink, ""},
		{"fails with much output", verbose, "exit status 3"},
		{"is missing", "/nowhere/hook", "no such file"},
		{"is a directory", t.TempDir(), "not an executable file"},
		{"is not executable", notExecutable, "not an executable file"},
		{"is world-writable", writable, unsafeMode},
		{"is in a world-writable directory", inWritableDir, unsafeMode},
		{"is a link into a world-writable directory", unsafeLink, unsafeMode},
	}
	if testenv.Root.IsMet() {
		foreign := writeScript(t, "true")
		must(t, os.Chown(foreign, 12345, 0))
		tests = append(tests, testCase{"belongs to another user", foreign, "owned by UID 12345"})
	}

	args := []string{"listed", "198.18.0.25", "bl.example.net", "", ""}
	for _, tt := range tests {
		call := HookCall{Program: tt.program, Node: "mx1", Args: args}
		_, err := call.run(t.Context(), os.Geteuid())

		got := errorText(err)
		if !matchesError(got, tt.wantErr) {
			t.Errorf("a hook that %s returned error %.500q, want %q", tt.name, got, tt.wantErr)
		}
		if len(got) > 500 {
			t.Errorf("a hook that %s returned an error of %d bytes, want at most 500", tt.name, len(got))
		}
	}
}

// A hook that hangs is killed together with its child, which holds the output pipe open.
func TestHangingHookIsKilled(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	hanging := HookCall{Program: writeScript(t, "sleep 1000 & sleep 1000")}

	if _, err := hanging.run(ctx, os.Geteuid()); err == nil {
		t.Error("a hanging hook returned no error")
	}
}

// sendHookRequest sends a request to ServeHook, which may run the given programs. It returns the response, or the error
// of ServeHook in its place.
func sendHookRequest(t *testing.T, request string, programs ...string) hookResponse {
	t.Helper()
	client, server := net.Pipe()
	defer client.Close()
	permissions := func() (HookPermissions, error) { return HookPermissions{Programs: programs}, nil }

	go func() { _, _ = client.Write([]byte(request)) }()
	served := make(chan error, 1)
	go func() {
		defer server.Close()
		served <- ServeHook(t.Context(), server, permissions)
	}()

	var response hookResponse
	decodeErr := json.NewDecoder(client).Decode(&response)
	if err := <-served; err != nil {
		return hookResponse{Error: err.Error()}
	}
	if decodeErr != nil {
		t.Errorf("cannot decode the response: %v", decodeErr)
	}
	return response
}

func TestServeHookRunsOnlyConfiguredPrograms(t *testing.T) {
	testenv.Require(t, testenv.Root)

	// The hook prints its arguments and the node's name, and also writes them to a file.
	out := filepath.Join(t.TempDir(), "out")
	configured := writeScript(t, `printf '%s|' "$@" "$MXSHIELD_NODE" | tee `+out)
	dir := filepath.Dir(configured)
	otherSpelling := dir + "/../" + filepath.Base(dir) + "/hook"
	const unsetHook = ""

	for _, tt := range []struct{ request, wantErr, wantOutput string }{
		{request: `{"program": "` + configured + `", "check": true}`},
		{
			request:    `{"program": "` + configured + `", "args": ["-rf $HOME", "", "a\"b"], "node": "mx1"}`,
			wantOutput: `-rf $HOME||a"b|mx1|`,
		},
		{request: `{"program": "/bin/sh", "args": ["-c", "true"]}`, wantErr: "not a configured hook"},
		{request: `{"program": "", "args": []}`, wantErr: "not a configured hook"},
		{request: `{"program": "` + otherSpelling + `"}`, wantErr: "not a configured hook"},
		{request: "GET / HTTP/1.0\n", wantErr: "cannot read the hook request"},
	} {
		_ = os.Remove(out)

		response := sendHookRequest(t, tt.request, unsetHook, configured)

		if !matchesError(response.Error, tt.wantErr) {
			t.Errorf("request %s returned error %q, want %q", tt.request, response.Error, tt.wantErr)
		}
		if response.Output != tt.wantOutput {
			t.Errorf("request %s returned the output %q, want %q", tt.request, response.Output, tt.wantOutput)
		}
		if written, _ := os.ReadFile(out); string(written) != tt.wantOutput {
			t.Errorf("request %s passed %q to the program, want %q", tt.request, written, tt.wantOutput)
		}
	}
}
