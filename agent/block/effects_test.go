package block

import (
	"testing"
	"time"
)

func TestResultReportsChangesAndClosedExceptions(t *testing.T) {
	const network, client = "198.18.0.0/24", "198.18.0.7/32"
	var forever time.Time
	tomorrow := t0.Add(24 * time.Hour)

	blockNetwork := manualBlock(network, forever)
	blockMX := blockNetwork
	blockMX.Scope = ScopeMX
	withReason := blockNetwork
	withReason.Reason = "spam"
	allow := manualAllow(network, forever)
	remove := Entry{Prefix: mustPrefix(network), Kind: Disallow}
	unblock := manualUnblock(client, forever)
	automatic := autoBlock(client, Dictionary, time.Hour, t0)
	unblockFeed := manualUnblock("198.19.0.0/16", forever) // the feed lists a part of it

	for _, tt := range []struct {
		name       string
		earlier    []Entry
		last       Entry
		changed    bool
		closed     int
		exceptions int // that are listed afterwards
	}{
		{name: "first block", last: blockNetwork, changed: true},
		{name: "repeated block", earlier: []Entry{blockNetwork}, last: blockNetwork},
		{name: "another reason", earlier: []Entry{blockNetwork}, last: withReason},
		{name: "another expiry", earlier: []Entry{blockNetwork}, last: manualBlock(network, tomorrow), changed: true},
		{name: "other ports", earlier: []Entry{blockMX}, last: blockNetwork, changed: true},
		{name: "block after an allow", earlier: []Entry{blockNetwork, allow}, last: blockNetwork, changed: true},
		{name: "repeated allow", earlier: []Entry{blockNetwork, allow}, last: allow},
		{name: "allow after its removal", earlier: []Entry{allow, remove}, last: allow, changed: true},
		{name: "removal under a block", earlier: []Entry{allow, blockNetwork}, last: remove, changed: true},
		{name: "repeated removal", earlier: []Entry{allow, remove}, last: remove},
		{name: "unblock without a block", last: unblock},
		{name: "unblock of an overridden block", earlier: []Entry{automatic, allow}, last: unblock, changed: true},
		{name: "repeated unblock", earlier: []Entry{automatic, unblock}, last: unblock},
		{name: "exception", earlier: []Entry{blockNetwork}, last: unblock, changed: true, exceptions: 1},
		{name: "repeated exception", earlier: []Entry{blockNetwork, unblock}, last: unblock, exceptions: 1},
		{name: "unblock around a feed", last: unblockFeed, changed: true, exceptions: 1},
		{name: "repeated unblock around a feed", earlier: []Entry{unblockFeed}, last: unblockFeed, exceptions: 1},
		{name: "block over an exception", earlier: []Entry{blockMX, unblock}, last: blockMX, changed: true, closed: 1},
		{name: "block after the exception", earlier: []Entry{blockMX, unblock, blockMX}, last: blockMX},
		{
			name:    "block of the exception itself",
			earlier: []Entry{blockNetwork, unblock},
			last:    manualBlock(client, forever),
			changed: true,
			closed:  1,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab, _ := newTable(t)
			feed := FeedList{Name: "drop"}
			mustAdd(t, &feed.List, mustPrefix("198.19.1.0/24"))
			mustSetFeed(t, tab, feed, t0)
			for _, e := range tt.earlier {
				mustApply(t, tab, e, t0)
			}

			now := t0.Add(time.Minute)
			result := mustApply(t, tab, tt.last, now)
			wantEqual(t, "Changed", result.Changed, tt.changed)
			wantEqual(t, "Closed", result.Closed, tt.closed)

			_, exceptions := tab.List(Query{Kinds: []Kind{Clear}, Exceptions: true, All: true}, now)
			wantEqual(t, "exceptions", exceptions, tt.exceptions)
		})
	}
}
