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
		`{"program": "/nonexistent/hook", "args": ["anna", ""], "node": "mx1"}`, `{"program": "/nonexistent/hook", "check": true}`,
		`{"program": "/nonexistent/../nonexistent/hook"}`, `{"program": "/nonexistent/hook", "Program": "/nonexistent/other"}`, `{"program": ""}`,
		`{"cluster_keys": "key\n"}`, `{"cluster_keys": "a", "program": "/nonexistent/hook"}{"cluster_keys": "b"}`,
		`{"inspect_containers": true, "cluster_keys": "a"}`, `{"args": 1}`, `null`, `{"program`, "",
	} {
		f.Add([]byte(seed), true)
		f.Add([]byte(seed), false)
	}
	f.Fuzz(func(t *testing.T, request []byte, hasKeyFile bool) {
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
		err := ServeHook(t.Context(), struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(request), &reply}, func() (HookPermissions, error) { return allowed, nil })

		var call HookCall
		if json.NewDecoder(bytes.NewReader(request[:min(len(request), maxCallSize)])).Decode(&call) != nil {
			if err == nil || len(actions) > 0 || reply.Len() > 0 {
				t.Fatalf("invalid request: error %v, actions %q, reply %q", err, actions, &reply)
			}
			return
		}
		var response hookResponse
		if err := errors.Join(err, json.Unmarshal(reply.Bytes(), &response)); err != nil || reply.Len() > 4096 {
			t.Fatalf("reply %q: %v", &reply, err)
		}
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
		if strings.Join(actions, "|") != wantAction || !strings.Contains(response.Error, wantError) || (response.Error == "") != (wantError == "") || response.Output != "" {
			t.Errorf("actions %q, response %+v; want action %q, error %q", actions, response, wantAction, wantError)
		}
	})
}
