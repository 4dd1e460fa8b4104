package replica

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// largestEntry returns an operator's entry whose fields other than the text take the most space in a record.
func largestEntry(kind block.Kind) block.Entry {
	return block.Entry{
		Seq:    seqLimit - 1,
		Stamp:  block.StampAt(simStart) | maxStampCounter,
		Prefix: mustPrefix("2001:db8::7/128"),
		Kind:   kind,
		Cause:  block.Manual,
		Until:  time.Unix(math.MaxUint32, 0),
		Hits:   math.MaxUint32,
	}
}

// sendRecord encodes e, appends tail to its record, and returns what a peer decodes.
func sendRecord(t *testing.T, e block.Entry, tail string) block.Entry {
	t.Helper()
	var w recordWriter
	w.start(0, 0)
	lengthAt := len(w.buf)
	if !w.add(&e, MaxDatagram) {
		t.Fatalf("cannot encode %+v", e)
	}
	w.buf[lengthAt] += byte(len(tail))

	r := reader{buf: append(w.buf, tail...)}
	run := r.readRecords("mx1", 1, nil)
	if len(run.entries) != 1 {
		t.Fatalf("decoded %d entries, want 1", len(run.entries))
	}
	return run.entries[0]
}

func TestRecordCarriesAuthorAndReason(t *testing.T) {
	type text struct{ author, reason string }
	for name, tt := range map[string]struct{ sent, want text }{
		"both":        {text{"alice", "Müller & Co"}, text{"alice", "Müller & Co"}},
		"only author": {text{"alice", ""}, text{"alice", ""}},
		"only reason": {text{"", "spam"}, text{"", "spam"}},
		"longest": {
			text{strings.Repeat("a", 40) + " b", strings.Repeat("r", 150) + " s"},
			text{strings.Repeat("a", 40), strings.Repeat("r", 150)},
		},
		"short staff name": {
			text{`mxshield-web (uid 998) for "anna"`, ""},
			text{`mxshield-web (uid 998) for "anna"`, ""},
		},
		"long staff name": {
			text{`mxshield-web (uid 998) for "Anna Schmidt-Berger"`, ""},
			text{`mxshield-web for "Anna Schmidt-Berger"`, ""},
		},
		"only the staff name fits": {
			text{`mxshield-web (uid 998) for "anna.schmidt@example.org"`, ""},
			text{`"anna.schmidt@example.org"`, ""},
		},
		"staff name too long": {
			text{`mxshield-web (uid 998) for "anna.schmidt-berger@helpdesk.example.org"`, ""},
			text{"mxshield-web", ""},
		},
		"cut before a login": {
			text{"import by jürgen.schmidt-berger@example.org", strings.Repeat("r", 140) + " jürgen@example.org"},
			text{"import by", strings.Repeat("r", 140)},
		},
		"one long word": {
			text{"alice", strings.Repeat("r", 140) + ".anna@example.org"},
			text{"alice", ""},
		},
	} {
		for _, kind := range []block.Kind{block.Block, block.Allow, block.Disallow, block.Clear} {
			e := largestEntry(kind)
			e.By = tt.sent.author
			e.Reason = tt.sent.reason

			received := sendRecord(t, e, "")
			if got := (text{received.By, received.Reason}); got != tt.want {
				t.Errorf("%s, %s: received %q, want %q", name, kind, got, tt.want)
			}
		}
	}
}

func TestMalformedTextIsIgnored(t *testing.T) {
	for name, tail := range map[string]string{
		"truncated author": "\x05ali",
		"no reason":        "\x03ali",
		"truncated reason": "\x03ali\x05sp",
		"long author":      "\x29" + strings.Repeat("a", 41) + "\x00",
		"long reason":      "\x00\x97" + strings.Repeat("r", 151),
		"invalid UTF-8":    "\x03ali\x01\xff",
	} {
		if got := sendRecord(t, largestEntry(block.Block), tail); got.By != "" || got.Reason != "" {
			t.Errorf("%s: received the author %q and the reason %q, want neither", name, got.By, got.Reason)
		}
	}

	if got := sendRecord(t, largestEntry(block.Block), "\x03ali\x04spam, and a later field"); got.Reason != "spam" {
		t.Errorf("reason before an unknown field = %q, want spam", got.Reason)
	}
}

// The reason of a lift is shown as this node's own finding, so a peer must not be able to set it.
func TestLiftGetsNoTextFromPeer(t *testing.T) {
	lift := largestEntry(block.Clear)
	lift.Cause = block.Dictionary
	if got := sendRecord(t, lift, "\x03ali\x04spam"); got.By != "" || got.Reason != "" {
		t.Errorf("received the author %q and the reason %q, want neither", got.By, got.Reason)
	}
}
