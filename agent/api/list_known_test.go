package api_test

import (
	"net/netip"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestKnownListHasTheEntriesWithActivity(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	for _, sender := range []string{"198.18.1.1", "198.18.2.9", "2001:db8:1::25"} {
		agent.History.Senders.MergeFromPeer([]netip.Addr{netip.MustParseAddr(sender)}, time.Now())
	}
	for _, prefix := range []string{
		"198.18.1.1/32", "198.18.1.2/32", "198.18.2.0/24", "198.18.2.0/23", "198.18.9.0/24", "2001:db8:1::/64",
	} {
		entry := block.Entry{
			Prefix: netip.MustParsePrefix(prefix),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
		}
		if _, err := agent.Server.ApplyEntry("root", entry, time.Now()); err != nil {
			t.Fatal(err)
		}
	}

	list := func(params url.Values) (list control.List) {
		if err := control.NewLocalClient(agent.Server).Get(t.Context(), "/v1/list", params, &list); err != nil {
			t.Fatal(err)
		}
		return list
	}
	prefixes := func(entries []control.Listed) (prefixes []string) {
		for _, e := range entries {
			prefixes = append(prefixes, e.Prefix.String())
		}
		return prefixes
	}

	withActivity := slices.DeleteFunc(list(nil).Entries, func(e control.Listed) bool { return e.Activity == nil })
	wantEqual(t, "number of entries with activity", len(withActivity), 3)
	known := list(url.Values{"known": {"1"}})
	if got, want := prefixes(known.Entries), prefixes(withActivity); !slices.Equal(got, want) {
		t.Errorf("known entries = %q, want %q", got, want)
	}

	first := list(url.Values{"known": {"1"}, "sort": {"prefix"}, "limit": {"1"}})
	wantEqual(t, "first by prefix", first.Entries[0].Prefix.String(), "198.18.1.1/32")
	wantEqual(t, "omitted entries", first.LeftOut, 2)
}
