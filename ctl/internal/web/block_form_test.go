package web

import (
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func (a *fakeAgent) BlockMX(who string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	return a.apply(who, "block", block.Entry{
		Prefix: p,
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeMX,
		Until:  time.Now().Add(d),
		Reason: reason,
	})
}

func TestBlockFormSelectsPorts(t *testing.T) {
	agent := newFakeAgent(t)
	socket, _ := runAgent(t, agent)
	admin := serveBehindProxy(t, socket, os.Getuid()).asUser("admin", "bob")
	admin.get("/?q=198.18.3.3").want(http.StatusOK, "only port 25")

	for _, step := range []struct {
		scope      string
		wantStatus int
		wantClosed block.Scope
	}{
		{"587", http.StatusBadRequest, block.ScopeNone},
		{"mx", http.StatusSeeOther, block.ScopeMX},
		{"all", http.StatusSeeOther, block.ScopeAll},
		{"mx", http.StatusConflict, block.ScopeAll},
	} {
		form := url.Values{"prefix": {"198.18.3.3"}, "for": {"1d"}, "note": {"spam"}, "scope": {step.scope}}
		admin.post("/block", form).want(step.wantStatus)

		got := agent.table.Decide(netip.MustParsePrefix("198.18.3.3/32"), time.Now()).Scope
		if got != step.wantClosed {
			t.Errorf("after the scope %s, the closed ports are %s, want %s", step.scope, got, step.wantClosed)
		}
	}
}
