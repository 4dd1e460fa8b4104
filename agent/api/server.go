// Package api serves the control API of a running agent. Each group of routes has a handler with only the components
// that it needs, and Server combines them into a control.Agent.
//
//	status.go          status and the live view; watchers.go tracks watch clients
//	list.go            list and watch
//	explain.go         why, worded in explain_text.go
//	explain_cluster.go what why asks the peers; peer_requests.go answers them
//	edit.go            block, unblock and allow
//	state.go           the audit trail and backups
//	enable_disable.go  switching filtering off and on
//	sockets.go         the Unix sockets
//	helpdesk.go        queries in free text; address_lookup.go serves lookup
//	edit_offline.go    commands that were issued while no agent ran
//	networks.go        blocks by network, AS and country
//	top.go             top talkers; history.go records drops and blocks over time
//	accounts.go        mail accounts; erasure.go erases one on all nodes
//	reports.go         reputation, notifications and abuse reports
//	blocked_page.go    the page for blocked senders; blocked_page_check.go runs its DNS checks
package api

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/ops/complaints"
	"github.com/mxshield/mxshield/agent/ops/feeds"
)

// Server implements control.Agent by combining the methods of all handlers. It has no state of its own. The table in
// control/routes.go maps each route to a method. All fields must be set.
type Server struct {
	*StatusHandler
	*ListHandler
	*Watchers
	*Explainer
	*Editor
	*Switch
	*Helpdesk
	*TopHandler
	*DropHistory
	*AccountHandler
	*ReportHandler
	*PublicHandler
	*Networks

	// These components serve their routes without a handler.
	*cluster.Cluster
	*complaints.Inbox
	*feeds.Store
}

// Status returns the status of the whole agent. It hides the components' methods of the same name.
func (s *Server) Status() control.Status { return s.StatusHandler.Status() }

// Ask answers a query in free text. It hides the cluster's method of the same name.
func (s *Server) Ask(ctx context.Context, text string) (control.Answer, error) {
	return s.Helpdesk.Ask(ctx, text)
}

// Hooks holds what the operator features add to the commands of the core. All fields must be set.
type Hooks struct {
	Owner    func(netip.Addr) *control.Owner                 // returns the AS and the country of an address, or nil
	PageLink func(client netip.Addr, until time.Time) string // returns the page for a blocked sender, or ""
	OnChange func(*block.Result)                             // is called after each manual change
}

// apiError returns an error that is sent with the given HTTP status. The hint tells the operator what to do.
func apiError(status int, text, hint string) error {
	return &control.Error{Status: status, Text: text, Hint: hint}
}
