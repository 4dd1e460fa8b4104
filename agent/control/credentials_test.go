package control

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestOnlyRootMayChangeClusterKeys(t *testing.T) {
	bodies := []string{`{"do":"add","key":"k"}`, `{"do":"use","id":"i"}`, `{"do":"remove","id":"i","force":true}`}

	for _, tt := range []struct {
		name       string
		creds      clientCreds
		wantStatus int
		wantCalls  []string
	}{
		{"root", clientCreds{valid: true, uid: 0}, http.StatusOK, []string{"key add k", "key use i", "key remove i"}},
		{"other user", clientCreds{valid: true, uid: 1_000_001}, http.StatusForbidden, nil},
		{"unknown user", clientCreds{}, http.StatusForbidden, nil},
	} {
		agent := &fakeAgent{}
		handler := newQuietServer(agent).Handler()
		ctx := context.WithValue(t.Context(), credsKey{}, tt.creds)

		for _, body := range bodies {
			req := httptest.NewRequestWithContext(ctx, "POST", "/v1/cluster/key", strings.NewReader(body))
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, req)

			if w.Code != tt.wantStatus {
				t.Errorf("%s sends %s: status %d, want %d", tt.name, body, w.Code, tt.wantStatus)
			}
			if w.Code == http.StatusForbidden && !strings.Contains(w.Body.String(), "sudo") {
				t.Errorf("%s sends %s: response %s, want it to suggest sudo", tt.name, body, w.Body)
			}
		}
		agent.wantCalls(t, tt.name, tt.wantCalls...)
	}
}

func TestDescribeUserIgnoresUnsafeNames(t *testing.T) {
	const passwd = "root:x:0:0::/root:/bin/sh\n" +
		"root (uid 0):x:7:7::/:\n" + // poses as root
		"anna:x:1000:1000::/home/anna:/bin/sh\n" +
		"broken\n" +
		"\x1b[31m:x:8:8::/:\n" // has an escape sequence

	for uid, want := range map[string]string{"0": "root", "7": "", "8": "", "9": "", "1000": "anna"} {
		if got := lookupPasswdName(passwd, uid); got != want {
			t.Errorf("lookupPasswdName(%s) = %q, want %q", uid, got, want)
		}
	}

	t.Setenv("USER", "root") // must not be taken as the name of an unknown UID
	for uid, want := range map[uint32]string{0: "root (uid 0)", 1_000_001: "uid 1000001"} {
		if got := DescribeUser(uid); got != want {
			t.Errorf("DescribeUser(%d) = %q, want %q", uid, got, want)
		}
	}
}
