// Package api implements the control API. Each group of routes has a handler with only the components that it needs,
// and Server combines them into a control.Agent.
//
//	status.go     status and live figures; watchers.go tracks the clients of watch
//	list.go       list and watch
//	explain.go    why; explain_lookup.go and explain_ask.go for lookup and helpdesk questions
//	edit.go       block, unblock and allow; edit_offline.go for commands that were given without an agent
//	switch.go     off and on
//	networks.go   blocks by network, AS and country
//	top.go        top talkers; history.go has the drops and blocks over time
//	accounts.go   accounts
//	reports.go    reputation, abuse reports and complaints
//	public.go     the page for blocked senders
//	cluster.go    peers, keys and origins; feeds.go has the feeds
//	sockets.go    the Unix sockets
package api

import (
	"github.com/mxshield/mxshield/agent/control"
)

// Server is the union of the handlers' methods. It has no state of its own. control.NewServer finds the optional routes
// by the interfaces that it implements.
type Server struct {
	*StatusHandler
	*ListHandler
	*Watchers
	*Explainer
	*Editor
	*Switch
	*TopHandler
	*DropHistory
	*AccountHandler
	*ReportHandler
	*PublicHandler
	*Networks
	*ClusterHandler
	*FeedHandler
}

// A method that is missing or ambiguous would otherwise only disable its route.
var _ interface {
	control.Agent
	control.AccountAgent
	control.AccountCleaner
	control.AskAgent
	control.BulkAgent
	control.ClusterAgent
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
	control.WatchAgent
	control.WatcherRegistry
} = (*Server)(nil)
