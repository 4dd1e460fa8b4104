package discover

import (
	"slices"
	"strings"
	"testing"
)

func TestNoLogIsBothReadAndSkipped(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/mail.log", justNow)
	h.writeFile("/var/log/maillog", justNow)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)

	// The first file is read for lack of another log.
	if reason := found.Inputs[0].Reason; !strings.Contains(reason, "waiting for mail server lines") {
		t.Errorf("the reason for reading the empty file is %q, want that it has no lines yet", reason)
	}
	other := h.opts.underRoot("/var/log/maillog")
	want := []SkippedLog{{other, "contains no mail server lines"}}
	if got := found.SkippedBeside(nil); !slices.Equal(got, want) {
		t.Errorf("the skipped logs are %q, want %q", got, want)
	}

	if got := found.SkippedBeside([]string{"file:" + other}); got != nil {
		t.Errorf("if a format reads %s, the skipped logs are %q, want none", other, got)
	}
}

func TestFileOfDiscoveredPatternCountsAsRead(t *testing.T) {
	h := newMailHost(t)
	h.opts.OtherLogs = []Log{{File: "/var/log/stalwart/stalwart*"}}
	h.writeFile("/var/log/stalwart/stalwart.log", justNow)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)

	if got := found.NotReadBy([]string{"file:" + h.opts.underRoot("/var/log/stalwart/stalwart.log")}); got != nil {
		t.Errorf("the logs that are not read are %v, want none", got)
	}
}
