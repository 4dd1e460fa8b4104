package control

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A role identifies the clients of a socket with restricted rights. Each such socket has one role, and each route in
// routes.go lists the roles that may call it. Roles are bits, so that a route can list several.
type role uint8

const (
	helpdesk    role = 1 << iota // runs queries, and unblocks a single source
	watcher                      // follows the block table, without the names and comments of operators
	complainant                  // submits spam complaints
	senderPage                   // serves the web pages for blocked senders

	adminOnly role = 0 // for a route that only the unrestricted control socket serves
)

// Rights determines the API requests that clients of a socket may send. A nil *Rights permits everything.
type Rights struct {
	role      role
	deniedErr Error // response to a request for a route that does not list the role
}

// has reports whether r is restricted to one of the given roles.
func (r *Rights) has(roles role) bool { return r != nil && r.role&roles != 0 }

const useAdminHint = "run other commands as root or as a member of the group mxshield"

var (
	helpdeskRights = newRights(helpdesk, "this operation is not available to the helpdesk",
		"run it as root or as a member of the group mxshield; "+
			"the helpdesk can only run queries and unblock one IP address with a ticket number")
	watcherRights     = newRights(watcher, "this socket only serves `mxshieldctl watch`", useAdminHint)
	complainantRights = newRights(complainant, "this socket only accepts complaints", useAdminHint)
	senderPageRights  = newRights(senderPage, "this socket only serves the self-service page", "")
)

func newRights(role role, denial, hint string) Rights {
	return Rights{role, Error{Status: http.StatusForbidden, Text: "permission denied: " + denial, Hint: hint}}
}

// maxHelpdeskAllowDuration is the longest time for which the helpdesk may allow an address.
const maxHelpdeskAllowDuration = 30 * 24 * time.Hour

// IsSingleClient reports whether p covers at most one client, which is all that the helpdesk may unblock or allowlist.
func IsSingleClient(p netip.Prefix) bool { return !isNetwork(p) }

// checkHelpdeskUnblock returns an error unless the request unblocks a single source and has a ticket number. For IPv6
// the source may be a whole /64, because a customer's address changes daily within it.
func checkHelpdeskUnblock(req *UnblockRequest) error {
	if req.isBulk() || len(req.Prefixes) != 1 {
		return forbidden("the helpdesk can only unblock one IP address at a time",
			"ask a member of the group mxshield to unblock several at once")
	}

	prefix, err := parsePrefix(req.Prefixes[0])
	if err != nil {
		return err
	}
	if !IsSingleClient(prefix) {
		return forbidden(fmt.Sprintf("%s is a network, and the helpdesk can only unblock a single IP address", prefix),
			"give the sender's IP address, or its /64 for IPv6 without NAT64")
	}

	if strings.TrimSpace(req.Ticket) == "" {
		return forbidden("the helpdesk needs a ticket number to unblock an IP address",
			"run `mxshieldctl unblock ADDRESS --ticket NUMBER`")
	}

	// The request may also allowlist the address. A malformed duration is rejected later, as for any caller.
	allowFor, err := block.ParseDuration(req.Allow)
	tooLong := err == nil && allowFor > maxHelpdeskAllowDuration
	if tooLong || req.Allow == "forever" {
		return forbidden("the helpdesk can allowlist an IP address for at most 30 days",
			"for a permanent entry, ask root or a member of the group mxshield to run `mxshieldctl allow add`")
	}
	return nil
}
