package maillog

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// A search would skip the part of the log with such a line.
func TestEveryRejectionWithoutSenderHasMarker(t *testing.T) {
	ref := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	checked := 0
	for _, name := range []string{"postfix.txt", "exim.txt", "sendmail.txt", "hostile.txt"} {
		corpus, err := os.ReadFile(filepath.Join("testdata", name))
		if err != nil {
			t.Fatal(err)
		}

		p := New(Options{})
		for line := range bytes.Lines(corpus) {
			var e Event
			progress := p.Progress(line, ref)
			lacksSender := progress.IsAtConnect || progress.OmitsSender
			if !lacksSender || progress.Server == OpenSMTPD || !p.Parse(line, ref, &e) {
				continue
			}

			checked++
			if !MayRejectWithoutSender(line, func(a netip.Addr) bool { return a == e.Source }) {
				t.Errorf("the scan misses the rejection of %s in\n%s", e.Source, line)
			}
		}
	}
	if checked == 0 {
		t.Error("the samples have no rejection without a sender")
	}
}
