//go:build linux

package main

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/mxshield/mxshield/scripts/lab"
)

// startTokenServer starts the OAuth 2.0 server for Dovecot's oauth2 driver on the loopback interface of host. It
// implements the password grant (RFC 6749, section 4.3) and introspection (RFC 7662). A token is its account's name.
func startTokenServer(ctx context.Context, host *lab.Host, accounts []string) (*http.Server, error) {
	listener, err := host.Listen(ctx, "127.0.0.1:8080")
	if err != nil {
		return nil, err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) {
		name := r.FormValue("username")
		if !slices.Contains(accounts, name) || r.FormValue("password") != rightPassword {
			reply(w, http.StatusBadRequest, map[string]any{"error": "invalid_grant"})
			return
		}
		reply(w, http.StatusOK, map[string]any{"access_token": name, "token_type": "Bearer", "expires_in": 3600})
	})
	mux.HandleFunc("/introspect", func(w http.ResponseWriter, r *http.Request) {
		reply(w, http.StatusOK, map[string]any{"active": true, "email": r.FormValue("token")})
	})

	server := &http.Server{Handler: mux, ReadHeaderTimeout: replyTimeout}
	go func() { _ = server.Serve(listener) }() // A failure shows in the logins.
	return server, nil
}

func reply(w http.ResponseWriter, status int, body map[string]any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // Dovecot logs a truncated reply.
}
