package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file cover a client whose MX ports an operator has closed.

func (f *fixture) blockMXManually(p string) {
	f.t.Helper()
	f.applyEntry(block.Entry{Prefix: prefix(p), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeMX})
}

func (f *fixture) wantScope(want block.Scope) {
	f.t.Helper()
	if got := f.opts.Table.Decide(singleAddress(addr(client)), f.now).Scope; got != want {
		f.t.Fatalf("the closed ports are %s, want %s", got, want)
	}
}

func TestGuesserUnderMXBlockGetsTrialsOnlyOnLoginPorts(t *testing.T) {
	for _, blocked := range []string{client + "/32", "198.18.0.0/24"} {
		t.Run(blocked, func(t *testing.T) {
			f := newFixture(t)
			f.logEvent(maillog.AuthSuccess, client)
			f.blockMXManually(blocked)
			for range 200 {
				f.logEvent(maillog.AuthFailure, client)
			}
			f.wantScope(block.ScopeAll)
			f.wait(firstPause)

			// An attempt on port 25 gets no trial, and does not hide those on the other ports.
			if f.IsTrialDue(addr(client), f.now) {
				t.Error("IsTrialDue = true, want false")
			}
			offers := f.sendSYN(client).Trials.Offers
			if len(offers) != 1 || offers[0].Port != 25 || offers[0].Count != 0 {
				t.Errorf("the offers for port 25 are %+v, want a pause on that port", offers)
			}

			// An offer for IMAP is valid only there.
			offers = f.connectToIMAP().Trials.Offers
			if len(offers) != 1 || offers[0].Port != 993 || offers[0].Count == 0 {
				t.Errorf("the offers for IMAP are %+v, want connections to port 993", offers)
			}
			f.wantConnectionsAdmitted(client, 0)

			f.step(Event{&maillog.Event{
				Kind:       maillog.AuthSuccess,
				Source:     addr(client),
				Time:       f.now,
				Count:      1,
				User:       f.newName(),
				Submission: true,
			}})
			f.wantScope(block.ScopeMX)
		})
	}
}

func TestMXBlockEndsTrialConnectionsOnlyOnMXPorts(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.wait(firstPause)
	if f.connect(client, 1) != 1 {
		t.Fatal("the connection to port 25 is not admitted")
	}
	f.connectToIMAP()

	f.blockMXManually(client + "/32")
	f.wait(time.Second)

	open := f.OpenTrialConnections()
	isMX := func(c trials.Connection) bool { return c.Service == maillog.ServiceMX }
	if len(open) != 1 || slices.ContainsFunc(open, isMX) {
		t.Errorf("the open connections are %+v, want only the one to IMAP", open)
	}
}

func TestMXBlockKeepsIMAPConnectionThatCameFirst(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.wait(firstPause)
	f.connectToIMAP()
	if f.connect(client, 1) != 1 {
		t.Fatal("the connection to port 25 is not admitted")
	}

	f.blockMXManually(client + "/32")
	f.wait(time.Second)

	if open := f.OpenTrialConnections(); len(open) != 1 || open[0].Service == maillog.ServiceMX {
		t.Errorf("the open connections are %+v, want only the one to IMAP", open)
	}
}

func TestMXBlockLeavesRestOfTrialForLogin(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.wait(firstPause)
	if f.connect(client, 1) != 1 {
		t.Fatal("the connection to port 25 is not admitted")
	}

	f.blockMXManually(client + "/32")
	f.wait(time.Second)
	if open := f.OpenTrialConnections(); len(open) != 0 {
		t.Fatalf("after the block, the open connections are %+v, want none", open)
	}

	f.connectToIMAP()
	if open := f.OpenTrialConnections(); len(open) != 1 {
		t.Errorf("after an attempt on IMAP, the open connections are %+v, want one", open)
	}
	f.wantConnectionsAdmitted(client, 0)
}

func TestBlockOfAllPortsEndsAllTrialConnections(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.wait(firstPause)
	f.connectToIMAP()
	if f.connect(client, 1) != 1 {
		t.Fatal("the connection to port 25 is not admitted")
	}

	blocked := prefix(client + "/32")
	f.applyEntry(block.Entry{Prefix: blocked, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll})
	f.wait(time.Second)

	if open := f.OpenTrialConnections(); len(open) != 0 {
		t.Errorf("the open connections are %+v, want none", open)
	}
}
