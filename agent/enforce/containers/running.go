package containers

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides which of the mail servers that are installed on the host run.
//
// The processes that hold the listening sockets decide, because they need no traffic and are never out of date. They
// may be unknown: the inspection can fail, or a proxy or an unknown program can hold an MX port. The log then decides,
// by which servers have served clients in it.

// listeningServers returns the mail servers that hold the listeners. It returns none unless it has recognized the
// server of every listener on an MX port.
func (g *processGroup) listeningServers(
	ctx context.Context, all []sessions.Listener, mxPorts []uint16,
) mtaconf.Servers {
	mxListeners := onPorts(all, mxPorts)
	if len(mxListeners) == 0 {
		return nil
	}

	// The main process of Cyrus IMAP is also named master.
	listeners := filter(all, func(l sessions.Listener) bool { return !slices.Contains(config.MailboxPorts, l.Port) })

	// The oldest holder counts, because Postfix's master passes its sockets to children that are named smtpd.
	serversByProcess := daemons.ByProcess()
	serverOf := map[sessions.Listener]maillog.MTA{}
	for holder := range g.holders(ctx, slices.Collect(maps.Keys(serversByProcess)), listeners) {
		for _, l := range holder.listeners {
			if _, isKnown := serverOf[l]; !isKnown {
				serverOf[l] = serversByProcess[holder.name]
			}
		}
	}

	for _, l := range mxListeners {
		if _, isKnown := serverOf[l]; !isKnown {
			return nil
		}
	}
	return slices.Compact(slices.Sorted(maps.Values(serverOf)))
}

// maxServerSilence is how long a server may log nothing while another one does, and still count as running.
const maxServerSilence = 24 * time.Hour

// A serverActivity records when each mail server last ran.
type serverActivity struct {
	lastSeen         [maillog.NumMTAs]time.Time
	listenersChanged time.Time // when the agent started, or last saw the listeners on the MX ports change
}

func (a *serverActivity) record(server maillog.MTA, at time.Time) {
	if at.After(a.lastSeen[server]) {
		a.lastSeen[server] = at
	}
}

// running returns the servers that were seen since the listeners changed. If there are none, as on a quiet host or
// while the server restarts, it returns the one that was seen last.
func (a *serverActivity) running() (servers mtaconf.Servers) {
	newest := slices.MaxFunc(a.lastSeen[:], time.Time.Compare)
	for server, at := range a.lastSeen {
		isCurrent := !at.Before(a.listenersChanged) && newest.Sub(at) <= maxServerSilence
		if !at.IsZero() && (isCurrent || at.Equal(newest)) {
			servers = append(servers, maillog.MTA(server))
		}
	}
	return servers
}

// showsSMTPServer reports whether an event shows that its program accepts SMTP connections from other hosts.
func showsSMTPServer(e *maillog.Event) bool {
	// A server that only sends the mail of local programs has clients on loopback.
	if e.Source.IsLoopback() || e.Service() == maillog.ServiceMailbox || e.RevokesDelivery {
		return false
	}
	// Dovecot's submission service only passes messages on to the mail server.
	if e.MTA == maillog.Dovecot {
		return false
	}

	switch e.Kind {
	case maillog.Delivered, maillog.UnknownRecipient, maillog.RelayDenied:
		return true
	case maillog.Recipient, maillog.OutboundDelivery, maillog.Other: // a replaced server may still be emptying its queue
		return false
	default:
		return e.MTA != maillog.Format // a format file may also describe webmail or an IMAP server
	}
}

// recordServer notes that the server that has logged an event runs. Run applies that at its next poll, so that the old
// lines of several servers do not each cause a change.
func (t *Tracker) recordServer(e *maillog.Event, now time.Time) {
	at := e.Time
	if at.After(now) {
		at = now
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.activity.record(e.MTA, at)
}

// runningServersLocked returns the mail servers that run on the host, or none if they are unknown.
func (t *Tracker) runningServersLocked() mtaconf.Servers {
	if listening := t.lastReport.HostServers; len(listening) > 0 {
		return listening
	}
	return t.activity.running()
}

// MarshalServers returns the running mail servers, for RestoreServers after a restart.
func (t *Tracker) MarshalServers() []byte {
	var names []string
	for _, server := range t.MTA().Running {
		names = append(names, server.String())
	}
	return []byte(strings.Join(names, " "))
}

// RestoreServers assumes that the servers in a result of MarshalServers still run, until there is other evidence. It
// does nothing if t is nil.
func (t *Tracker) RestoreServers(saved []byte) {
	if t == nil {
		return
	}
	beforeAnyEvent := time.Unix(0, 0)

	t.mu.Lock()
	defer t.mu.Unlock()
	for name := range strings.FieldsSeq(string(saved)) {
		if server, ok := maillog.ParseMTA(name); ok {
			t.activity.record(server, beforeAnyEvent)
		}
	}
	t.updateMTALocked()
}
