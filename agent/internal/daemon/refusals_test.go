package daemon

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// TestRefusedAfterRestart: a block on the word of a DNS list still counts when the agent has restarted and has asked nobody yet. With other
// lists in the config it does not.
func TestRefusedAfterRestart(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.Keeper.Put(pipeline.RefusalsKey, fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, time.Now().Unix()))
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	d = d.onDisk(t)
	d.Refusals = pipeline.NewRefusals(d.Pipeline, nil)
	d.RefusedByList(mtareject.Refusal{Source: netip.MustParseAddr("198.51.100.7"), List: "zen.spamhaus.org", Words: "zen.spamhaus.org (XBL)", Sessions: 2})
	p, now := netip.MustParsePrefix("198.51.100.7/32"), time.Now()
	by := d.Table.Decide(p, now)
	if !by.Drop || by.Scope != block.ScopeMX || by.By.Cause != block.DNSBL || by.By.List != dnslist.ListNumber("zen.spamhaus.org") || by.Until.After(now.Add(mtareject.Lasts+time.Minute)) {
		t.Fatalf("%+v", by)
	}
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	next := d.onDisk(t)
	if next.Refusals = pipeline.NewRefusals(next.Pipeline, nil); !next.Table.Decide(p, now).Drop {
		t.Error("a restart lets it in")
	}
	next = d.onDisk(t)
	next.Config.DNS.FindLists = false
	if next.Refusals = pipeline.NewRefusals(next.Pipeline, nil); next.Table.Decide(p, now).Drop {
		t.Error("it is still blocked, although the config names its own lists")
	}
}

// TestRefusedWords: why and list name the list. The evidence for another block of the same source stays.
func TestRefusedWords(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.Keeper.PutEvidence(netip.MustParsePrefix("198.51.100.7/32"), []byte(`{"reason": "trap 1x"}`))
	defer func() {
		if e := d.StoredEvidence(netip.MustParsePrefix("198.51.100.7/32")); e == nil || e.Reason != "trap 1x" {
			t.Errorf("the evidence is now %+v", e)
		}
	}()
	d.Refusals = pipeline.NewRefusals(d.Pipeline, nil)
	d.Table.SetRefusing([]uint16{dnslist.ListNumber("zen.spamhaus.org")}, time.Now())
	d.RefusedByList(mtareject.Refusal{Source: netip.MustParseAddr("198.51.100.7"), List: "zen.spamhaus.org", Words: "zen.spamhaus.org (XBL)", Sessions: 2, First: time.Now(), Last: time.Now()})
	w, err := api.New(d.Office, nil, nil).Why(netip.MustParsePrefix("198.51.100.7/32"))
	if err != nil || !strings.HasSuffix(w.Words, "because the mail server refuses it by zen.spamhaus.org") || !strings.Contains(w.Words, "BLOCKED") {
		t.Errorf("%v: %s", err, w.Words)
	}
}

// TestReadersAreNoSenders: only a login at port 25 keeps the homes on a list from being blocked, and not one at a mailbox.
func TestReadersAreNoSenders(t *testing.T) {
	now := time.Now()
	for mta, want := range map[maillog.MTA]bool{maillog.Dovecot: true, maillog.Courier: true, maillog.Postfix: false, maillog.Exim: false} {
		saved := fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, now.Unix())
		b := mtareject.New(mtareject.Options{Saved: saved, Enforce: func([]string) {}})
		b.Note(&maillog.Event{Kind: maillog.AuthSuccess, Source: netip.MustParseAddr("198.18.3.3"), MTA: mta, Time: now}, true, now, now)
		again, _ := b.Save()
		var lists []string
		mtareject.New(mtareject.Options{Saved: again, Enforce: func(zones []string) { lists = zones }})
		if got := slices.Contains(lists, "pbl.spamhaus.org"); got != want {
			t.Errorf("%v: homes may be blocked: %t, want %t (%v)", mta, got, want, lists)
		}
	}
}
