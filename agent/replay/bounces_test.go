package replay

import (
	"bufio"
	"compress/gzip"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// readHistory scores a compressed log. It also returns the bounced recipients by client, and its last time.
func readHistory(t *testing.T, path string) (h *history.History, misses map[string]int, now time.Time) {
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	text, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}

	h = history.New(score.DefaultConfig())
	misses = map[string]int{}
	p := maillog.New(maillog.Options{Recipients: true, HoldEvents: true})
	for lines := bufio.NewScanner(text); lines.Scan(); {
		stamp, _, _ := strings.Cut(lines.Text(), " ")
		if now, err = time.Parse(time.RFC3339, stamp); err != nil {
			t.Fatal(err)
		}

		var e maillog.Event
		for isEvent := p.Parse(lines.Bytes(), now, &e); isEvent || p.ReleaseAt(now, &e) != nil; isEvent = false {
			h.Observe(&e, now, now, new(score.Verdict))
			if e.Kind == maillog.UnknownRecipient && e.Bounced {
				misses[e.Source.String()]++
			}
		}
	}
	return h, misses, now
}

// The logs in testdata/bounces come from real servers that accept any name. TestRecordBounceLogs in scripts/lab
// records them, and defines the setups.
func TestCreditNeedsDelivery(t *testing.T) {
	const (
		mailing = "198.18.0.1"      // 20 mailboxes, and then 5 deleted ones
		aliases = "198.18.1.1"      // 15 aliases of deleted mailboxes
		single  = "198.18.2.1"      // 20 guesses, one in each message
		full    = "198.18.3.1"      // 15 mailboxes that are over quota
		batches = "2001:db8:bad::1" // 20 guesses, five in each message
	)
	for _, tt := range []struct {
		setups string
		misses []int // of mailing, single and batches
	}{
		{"postfix-vpn postfix-bcc exim-vpn exim-stock exim-lda sendmail-vpn", []int{5, 20, 20}},
		{"postfix-data exim-data sendmail-data", []int{0, 20, 0}},
		{"postfix-public exim-public sendmail-public", []int{0, 0, 0}},
		{"postfix-vague exim-vague exim-fail sendmail-vague", []int{0, 0, 0}},
		{"postfix-null exim-null exim-blackhole exim-pipe", []int{0, 0, 0}},
		{"sendmail-null", []int{5, 0, 0}},
		{"opensmtpd-vpn courier-vpn", []int{0, 0, 0}},
	} {
		for setup := range strings.FieldsSeq(tt.setups) {
			h, misses, now := readHistory(t, filepath.Join("testdata/bounces", setup+".log.gz"))
			if got := []int{misses[mailing], misses[single], misses[batches]}; !slices.Equal(got, tt.misses) {
				t.Errorf("%s: the clients have %v unknown recipients, want %v", setup, got, tt.misses)
			}

			hasCatchAll := setup == "exim-pipe"
			hasDelivered := map[string]bool{mailing: true, full: true, single: hasCatchAll, batches: hasCatchAll}
			if setup != "opensmtpd-vpn" && setup != "courier-vpn" { // these have no aliases
				hasDelivered[aliases] = true
			}
			for client, want := range hasDelivered {
				if got := h.Standing(netip.MustParseAddr(client), now).HasDelivered(); got != want {
					t.Errorf("%s: HasDelivered() = %t for %s, want %t", setup, got, client, want)
				}
			}
		}
	}
}
