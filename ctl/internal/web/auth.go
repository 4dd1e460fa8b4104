package web

import (
	"crypto/subtle"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// This file finds out who is using the helpdesk UI. The method depends on the listener:
//
//   - On a Unix socket, a reverse proxy has authenticated the user and names the user and the role in headers. The
//     proxy identifies itself by a key (proxy_key.go), or by a user ID that the operator has named.
//   - On a loopback port, the user opens a URL with a random access key, which the server prints at startup. The key is
//     then kept in a cookie, and grants the helpdesk role.

// The reverse proxy sets these headers after it has authenticated the user.
const (
	roleHeader = "Mxshield-Role" // roleHelpdesk or roleAdmin
	userHeader = "Mxshield-User" // user name for the audit log
)

const (
	roleHelpdesk = "helpdesk"
	roleAdmin    = "admin"
)

// visitor is an authenticated user of the helpdesk UI.
type visitor struct {
	Role string // roleHelpdesk or roleAdmin; empty before authentication
	Name string // login name from the reverse proxy; empty if there is no proxy
}

// IsAdmin reports whether the visitor has the admin role. An admin's changes are sent to the agent's control socket.
func (v visitor) IsAdmin() bool { return v.Role == roleAdmin }

// peerUIDKey is the context key under which runHTTPServer stores the user ID of a Unix socket's peer.
type peerUIDKey struct{}

// peerUID returns the user at the other end of the Unix socket on which r arrived. For TCP, isUnixSocket is false.
func peerUID(r *http.Request) (uid uint32, isUnixSocket bool) {
	uid, isUnixSocket = r.Context().Value(peerUIDKey{}).(uint32)
	return uid, isUnixSocket
}

var errNoAccessKey = &control.Error{
	Status: http.StatusForbidden,
	Text:   "the access key is missing or out of date",
	Hint: "Open the URL that `mxshieldctl web` printed when it last started. " +
		"If you already did and then followed a link to this page, click the address bar and press Enter. " +
		"A reverse proxy must use the Unix socket; see `mxshieldctl manual web`",
}

// authenticate returns the user that sent a request.
func (s *Server) authenticate(r *http.Request) (visitor, error) {
	reject := func(help, format string, args ...any) (visitor, error) {
		return visitor{}, &control.Error{Status: http.StatusForbidden, Text: fmt.Sprintf(format, args...), Hint: help}
	}

	// On a loopback port, a request from a local browser is indistinguishable from one forwarded by an open reverse
	// proxy, so the access key is required.
	uid, isUnixSocket := peerUID(r)
	if !isUnixSocket {
		cookie, err := r.Cookie(keyCookieName(r))
		if err != nil || !s.isValidKey(cookie.Value) {
			return visitor{}, errNoAccessKey
		}
		return visitor{Role: roleHelpdesk}, nil
	}

	// On a Unix socket, only the reverse proxy may say who the user is.
	isProxy := slices.Contains(s.ProxyUIDs, uid) || s.hasProxyKey(r)
	if r.Header.Get(roleHeader) != "" { // a request without a role, such as a health check, says nothing about the setup
		if err := s.lockout.record(isProxy); err != nil {
			s.Log.Warn("cannot tell the agent whether the reverse proxy has the key", "error", err)
		}
	}
	if !isProxy {
		return visitor{}, errNoProxyKey
	}

	const headerHelp = "see `mxshieldctl manual web` for the headers that the reverse proxy must send"
	v := visitor{Role: r.Header.Get(roleHeader), Name: sanitizeUserName(r.Header.Get(userHeader))}
	switch {
	case len(r.Header.Values(roleHeader)) != 1 || len(r.Header.Values(userHeader)) > 1:
		return reject(headerHelp, "the reverse proxy must send exactly one %s header", roleHeader)
	case v.Role != roleAdmin && v.Role != roleHelpdesk:
		return reject(headerHelp, "unknown role %.40q (must be helpdesk or admin)", v.Role)
	case v.Name == "": // $remote_user is empty if the reverse proxy does not require a login
		const help = "configure it to require a login and to send the user name in the header " + userHeader +
			"; see `mxshieldctl manual web`"
		return reject(help, "the reverse proxy did not authenticate the user")
	}
	return v, nil
}

// maxUserNameLength is the longest user name that the agent accepts, in bytes.
const maxUserNameLength = 100

// sanitizeUserName escapes the control characters in a user name, and shortens it without splitting a character.
func sanitizeUserName(header string) string {
	name := control.Printable(strings.TrimSpace(header))
	return strings.ToValidUTF8(name[:min(len(name), maxUserNameLength)], "")
}

// serveLogin handles the login URL that is printed at startup. It stores the URL's access key in a cookie and
// redirects, so that the key does not stay visible in the address bar.
func (s *Server) serveLogin(w http.ResponseWriter, r *http.Request) {
	if !s.isValidKey(r.PathValue("key")) {
		s.renderError(w, pageData{}, errNoAccessKey)
		return
	}

	http.SetCookie(w, &http.Cookie{
		Name:     keyCookieName(r),
		Value:    s.accessKey,
		Path:     "/",
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
	})
	w.Header().Set("Cache-Control", "no-store")
	redirect(w, "../")
}

func (s *Server) isValidKey(key string) bool {
	return subtle.ConstantTimeCompare([]byte(key), []byte(s.accessKey)) == 1
}

// keyCookieName returns the name of the access key cookie. The name includes the port, because browsers share cookies
// among all ports of a host (RFC 6265, section 8.5). With ssh -L, different localhost ports lead to different servers,
// whose cookies would otherwise overwrite each other.
func keyCookieName(r *http.Request) string {
	_, port, _ := net.SplitHostPort(r.Host)
	return "mxshield-" + port
}
