package privsep

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
)

// FuzzServeHook checks that the root helper takes at most one action for a request, takes only the requested and
// permitted one, and replies to every valid request exactly once. The configured program does not exist, so an attempt
// to run it shows in the error.
func FuzzServeHook(f *testing.F) {
	const configured = "/nonexistent/hook"
	for _, seed := range []string{
		`{"program": "/nonexistent/hook", "args": ["anna", ""], "node": "mx1"}`,
		`{"program": "/nonexistent/hook", "check": true}`,
		`{"program": "/nonexistent/../nonexistent/hook"}`,
		`{"program": "/nonexistent/hook", "Program": "/nonexistent/other"}`,
		`{"program": ""}`,
		`{"cluster_keys": "key\n"}`,
		`{"cluster_keys": "a", "program": "/nonexistent/hook"}{"cluster_keys": "b"}`,
		`{"inspect_containers": true, "cluster_keys": "a"}`,
		`{"args": 1}`, `null`, `{"program`, "",
	} {
		f.Add([]byte(seed), true)
		f.Add([]byte(seed), false)
	}

	f.Fuzz(func(t *testing.T, request []byte, hasKeyFile bool) {
		// The permitted actions only record that they were taken.
		var actions []string
		allowed := HookPermissions{
			Programs: []string{"", configured},
			InspectContainers: func() (any, []*os.File, error) {
				actions = append(actions, "inspect")
				return nil, nil, errors.New("no containers")
			},
		}
		if hasKeyFile {
			allowed.SaveKeys = func(text []byte) error {
				actions = append(actions, "save "+string(text))
				return nil
			}
		}

		var reply bytes.Buffer
		conn := struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(request), &reply}
		err := ServeHook(t.Context(), conn, func() (HookPermissions, error) { return allowed, nil })

		// A request that cannot be decoded must have no effect.
		var call HookCall
		decoder := json.NewDecoder(io.LimitReader(bytes.NewReader(request), maxCallSize))
		if decoder.Decode(&call) != nil {
			if err == nil || len(actions) > 0 || reply.Len() > 0 {
				t.Fatalf("invalid request: got error %v, actions %q and reply %q; want only an error",
					err, actions, &reply)
			}
			return
		}

		if err != nil {
			t.Fatalf("ServeHook: %v", err)
		}
		var response hookResponse
		if err := json.Unmarshal(reply.Bytes(), &response); err != nil {
			t.Fatalf("cannot decode the reply %q: %v", &reply, err)
		}
		if reply.Len() > 4096 {
			t.Fatalf("the reply has %d bytes, want at most 4096", reply.Len())
		}

		// If a request asks for several actions, the first of these cases applies.
		wantAction := ""
		wantError := "is not a configured hook"
		switch {
		case call.InspectContainers:
			wantAction = "inspect"
			wantError = "no containers"
		case call.ClusterKeys != "" && hasKeyFile:
			wantAction = "save " + call.ClusterKeys
			wantError = ""
		case call.ClusterKeys != "":
			wantError = "key_file is not set"
		case call.Program == configured:
			wantError = "no such file"
		}

		if got := strings.Join(actions, "|"); got != wantAction {
			t.Errorf("actions = %q, want %q", got, wantAction)
		}
		if !matchesError(response.Error, wantError) {
			t.Errorf("error in the response = %q, want %q", response.Error, wantError)
		}
		if response.Output != "" {
			t.Errorf("output in the response = %q, want none", response.Output)
		}
	})
}
