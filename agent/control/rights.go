package control

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Socket describes a Unix socket on which the agent listens, and the rights that it grants.
type Socket struct {
	Path   string
	Group  string // group whose members may connect, in addition to root
	Rights *Rights
}

// ControlSocket returns the main control socket, which grants full rights.
func ControlSocket(path string) Socket { return Socket{path, "mxshield", nil} }

// HelpdeskSocket returns the socket for helpdesk staff, in the same directory as the control socket.
func HelpdeskSocket(control string) Socket {
	return Socket{filepath.Join(filepath.Dir(control), "desk.sock"), "mxshield-desk", &helpdeskRights}
}

// Rights lists the API requests that clients of a socket may send. A nil *Rights permits everything.
type Rights struct {
	routes       []string                      // ServeMux patterns of the permitted routes
	checkUnblock func(r *UnblockRequest) error // returns an error for a forbidden unblock
	deniedErr    Error
	// hideOperators redacts the author and reason of manual entries.
	hideOperators bool
}

// helpdeskRights permits read-only queries and unblocking a single source.
var helpdeskRights = Rights{
	routes: []string{
		"GET /v1/status", "GET /v1/list", "GET /v1/why", "POST /v1/ask", "GET /v1/top", "GET /v1/lookup", "GET /v1/reputation",
		"GET /v1/history", "GET /v1/watch", "GET /v1/peers", "GET /v1/accounts", "POST /v1/unblock", "GET /v1/groups", "GET /v1/writers",
		"GET /v1/summary",
	},
	checkUnblock: checkHelpdeskUnblock,
	deniedErr: Error{
		Status: http.StatusForbidden,
		Text:   "permission denied: this operation is not available to the helpdesk",
		Hint:   "run it as root or as a member of the group mxshield; the helpdesk can only run queries and unblock one IP address with a ticket number",
	},
}

// restrictRoutes returns a handler that rejects requests for routes that r does not permit.
func (r *Rights) restrictRoutes(mux *http.ServeMux, s *Server) http.Handler {
	if r == nil {
		return mux
	}
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if _, route := mux.Handler(req); !slices.Contains(r.routes, route) {
			s.reply(w, nil, &r.deniedErr)
			return
		}
		mux.ServeHTTP(w, req)
	})
}

// authorizeUnblock returns an error if r does not permit the unblock request.
func (r *Rights) authorizeUnblock(u *UnblockRequest) error {
	if r == nil || r.checkUnblock == nil {
		return nil
	}
	return r.checkUnblock(u)
}

// maxHelpdeskAllowDuration is the longest time for which the helpdesk may allow an address.
const maxHelpdeskAllowDuration = 30 * 24 * time.Hour

// checkHelpdeskUnblock returns an error unless the request unblocks a single source and has a ticket number. For IPv6
// the source may be a whole /64, because a customer's address changes daily within it.
func checkHelpdeskUnblock(u *UnblockRequest) error {
	forbidden := func(text, hint string) error { return &Error{Status: http.StatusForbidden, Text: text, Hint: hint} }
	if u.isBulk() || len(u.Prefixes) != 1 {
		return forbidden("the helpdesk can only unblock one IP address at a time", "ask a member of the group mxshield to unblock several at once")
	}
	p, err := parsePrefix(u.Prefixes[0])
	if err != nil {
		return err
	}
	if p.Bits() < block.SourceOf(p.Addr(), block.SourceBits6).Bits() {
		return forbidden(fmt.Sprintf("%s is a network, and the helpdesk can only unblock a single IP address", p), "give the sender's IP address, or its /64 for IPv6")
	}
	if strings.TrimSpace(u.Ticket) == "" {
		return forbidden("the helpdesk needs a ticket number to unblock an IP address", "run `mxshieldctl unblock ADDRESS --ticket NUMBER`")
	}
	if u.Allow == "" {
		return nil
	}
	if d, err := block.ParseDuration(u.Allow); u.Allow == "forever" || err == nil && d > maxHelpdeskAllowDuration {
		return forbidden("the helpdesk can allowlist an IP address for at most 30 days", "for a permanent entry, ask root or a member of the group mxshield to run `mxshieldctl allow add`")
	}
	return nil
}

// maxAuditFieldLen is the maximum length in bytes of a ticket number or an operator's name.
const maxAuditFieldLen = 100

// applyAuditFields prepends the ticket number to u.Reason. It returns the user description for the audit trail: actor,
// which the kernel has verified, followed by the staff member's name from u.Person.
func (u *UnblockRequest) applyAuditFields(actor string) (string, error) {
	for _, t := range []string{u.Ticket, u.Person} {
		if len(t) > maxAuditFieldLen || Printable(t) != t {
			return "", badRequest(fmt.Sprintf("%.40q is too long or contains control characters", t), fmt.Sprintf("use at most %d bytes of printable text for a ticket number or name", maxAuditFieldLen))
		}
	}
	if t := strings.TrimSpace(u.Ticket); t != "" {
		u.Reason = strings.TrimSuffix("ticket "+t+": "+u.Reason, ": ")
	}
	if t := strings.TrimSpace(u.Person); t != "" {
		actor += fmt.Sprintf(" for %q", t)
	}
	return actor, nil
}
