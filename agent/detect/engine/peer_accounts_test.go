package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// newOfficeFixture returns a fixture for a node of a cluster, whose client has had daily logins for a week.
func newOfficeFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.opts.Clustered = true
	for range 7 {
		f.logAccountLogin(maillog.AuthSuccess, client)
		f.now = f.now.Add(24 * time.Hour)
	}
	return f
}

// retryDormantName logs n failures under a name that has never logged in on this node. It returns the new cases.
func (f *fixture) retryDormantName(n int) (cases []control.AccountCase) {
	for range n {
		out := f.step(Event{&maillog.Event{
			Kind:   maillog.AuthFailure,
			Source: addr(client),
			Time:   f.now,
			Count:  1,
			User:   nthName(1000),
			Login:  []byte("scanner"),
		}})
		cases = append(cases, out.Cases...)
	}
	return cases
}

// answerAccountQuery answers the one query that the engine must have queued.
func (f *fixture) answerAccountQuery(hasAccount bool) Effects {
	f.t.Helper()
	queries := f.TakeAccountQueries()
	if len(queries) != 1 || queries[0].Login != "scanner" {
		f.t.Fatalf("TakeAccountQueries() = %+v, want one query about scanner", queries)
	}
	return f.step(AccountAnswer{AccountQuery: queries[0], HasAccount: hasAccount})
}

func TestDormantNameOnSingleHostOpensCaseAtOnce(t *testing.T) {
	f := newOfficeFixture(t)
	f.opts.Clustered = false

	if cases := f.retryDormantName(200); len(cases) != 1 || cases[0].Login != "scanner" {
		t.Errorf("the cases are %+v, want one about scanner", cases)
	}
	if queries := f.TakeAccountQueries(); len(queries) > 0 {
		t.Errorf("TakeAccountQueries() = %+v, want none", queries)
	}
	f.wantNotBlocked(client)
}

func TestRetriesBeforeAnswerCountIfPeerHasAccount(t *testing.T) {
	f := newOfficeFixture(t)
	cases := f.retryDormantName(200)
	f.wantNotBlocked(client)

	cases = append(cases, f.answerAccountQuery(true).Cases...)
	f.wantBlocked(client)
	if len(cases) > 0 {
		t.Errorf("the cases are %+v, want none", cases)
	}
}

func TestRetriesStayExcusedIfNoPeerHasAccount(t *testing.T) {
	f := newOfficeFixture(t)
	f.retryDormantName(200)
	if cases := f.answerAccountQuery(false).Cases; len(cases) != 1 {
		t.Errorf("the cases are %+v, want one", cases)
	}

	// The account is then created. The next query finds it, but only the retries since the last answer count.
	f.now = f.now.Add(accountQueryInterval)
	f.retryDormantName(25)
	out := f.answerAccountQuery(true)
	if len(out.Decisions) > 0 {
		t.Errorf("the effects are %+v, want no verdict", out)
	}
}
