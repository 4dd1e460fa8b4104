package commands

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// TestFeedOutputShowsExemptSendersAndErrors checks that `feed list` and status report exempted known senders, pending
// updates and download errors.
func TestFeedOutputShowsExemptSendersAndErrors(t *testing.T) {
	senders := []netip.Prefix{netip.MustParsePrefix("198.18.0.1/32"), netip.MustParsePrefix("198.18.0.2/32")}
	now := time.Now()
	all := []control.Feed{
		{FeedInfo: block.FeedInfo{Name: "bad", Since: now, Prefixes: 500, Known: 14, Reason: "lists.example.org"}, From: "lists.example.org", Senders: senders, Checked: now.Add(-3 * time.Hour),
			Waiting: &control.FeedWaiting{Since: now, Why: "it has 60 of the 200 senders", Prefixes: 900, Known: 60, Senders: senders}},
		{FeedInfo: block.FeedInfo{Name: "new"}, From: "www.example.org", Problem: "it answers 404 Not Found", Next: now.Add(time.Hour)},
	}
	var list, status bytes.Buffer
	printFeeds(&terminal{out: &list}, all)
	to := &terminal{out: &status}
	printFeedStatus(&control.Status{Feeds: all, Now: now}, to.newFieldPrinter("", 12))
	for out, words := range map[*bytes.Buffer][]string{
		&list: {
			"3h", "it would have blocked 14 senders whose mail was accepted, and spares them: 198.18.0.1 198.18.0.2 ...",
			"a new list with 900 prefixes waits since ", "because it has 60 of the 200 senders", "`mxshieldctl feed accept bad`",
			"it answers 404 Not Found; it is asked again at ",
		},
		// The status command reports the other details as warnings.
		&status: {"bad, 500 prefixes, checked 3h00m ago, spares 14 known senders", "it answers 404 Not Found; it is asked again at "},
	} {
		for _, want := range words {
			if !strings.Contains(out.String(), want) {
				t.Errorf("%q is missing from:\n%s", want, out)
			}
		}
	}
}
