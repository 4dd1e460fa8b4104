// Package api serves the control API of a running agent. Each group of routes has a handler
// with only the components that it needs, and Server combines them into a control.Agent.
//
//	status.go          status and the live view; watchers.go tracks watch clients
//	list.go            list and watch
//	explain.go         why, worded in explain_text.go
//	explain_cluster.go what why asks the peers; peer_requests.go answers them
//	edit.go            block, unblock and allow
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
	"github.com/mxshield/mxshield/agent/control"
)

// Server combines the methods of all handlers and has no state of its own. The table in control/routes.go maps each
// route to a method, and omits the routes whose interface Server does not implement.
type Server struct {
	*StatusHandler
	*ListHandler
	*Watchers
	*Explainer
	*Editor
	*Switch
	control.ClusterAgent
	ChangeConfirmer

	*Helpdesk
	*TopHandler
	*DropHistory
	*AccountHandler
	*ReportHandler
	*PublicHandler
	*Networks
	control.ComplaintAgent
	control.FeedAgent
}

// This compile-time check is needed because a missing or ambiguous method would otherwise silently disable its route.
var _ interface {
	control.Agent
	control.AccountAgent
	control.AccountCleaner
	control.AskAgent
	control.BulkAgent
	control.ComplaintAgent
	control.ConfirmAgent
	control.FeedAgent
	control.HistoryAgent
	control.LiveAgent
	control.NameAgent
	control.NetworkAgent
	control.NotifyAgent
	control.OrderAgent
	control.OwnAgent
	control.PageAgent
	control.ReportAgent
	control.SenderAgent
	control.SpamReporter
	control.SummaryAgent
	control.WatchAgent
	control.WatcherRegistry
} = (*Server)(nil)

// A ChangeConfirmer finds out what a change has done on the peers.
type ChangeConfirmer interface {
	control.ConfirmAgent
	AddRemaining(context.Context, *control.Confirmation, block.Query) *control.Confirmation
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
