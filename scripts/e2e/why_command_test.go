//go:build linux

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// whyWithStdin runs the why command with the file input as its standard input.
func (r *rig) whyWithStdin(input, question string) string {
	r.t.Helper()
	in, err := os.Open(input)
	if err != nil {
		r.t.Fatal(err)
	}
	defer in.Close()

	socket := filepath.Join(r.dir, "sock")
	cmd := r.host.Command(filepath.Join(r.binDir, "mxshieldctl"), "--socket", socket, "why", question)
	cmd.Stdin = in
	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Fatalf("why %s: %v\n%s", question, err, out)
	}
	return string(out)
}

// TestWhyFindsBlockByDomainAddressOrBounce sets up a partner with three mail servers and a web site, and blocks one of
// the mail servers. The helpdesk must be able to find that block from the partner's domain, an email address or a
// bounce.
func TestWhyFindsBlockByDomainAddressOrBounce(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	src := lab.Sources(lab.Attack4, 4)
	good := src[0]
	blocked := src[1]
	listed := src[2]
	web := src[3]

	const config = "big_senders: false\nown_domains: [ours.example]\ndns: {resolvers: [127.0.0.1]}\n"
	r := newRig(t, lab.Options{Resolver: "127.0.0.1"}, config)
	r.serveDNSRecords(
		"partner.example. 300 IN A "+web.String(),
		"partner.example. 300 IN MX 10 mail.partner.example.",
		"mail.partner.example. 300 IN A "+good.String(),
		"mail2.partner.example. 300 IN A "+blocked.String(),
		fmt.Sprintf(`partner.example. 300 IN TXT "v=spf1 mx ip4:%s include:lists.example -all"`, blocked),
		fmt.Sprintf(`lists.example. 300 IN TXT "v=spf1 ip4:%s redirect=partner.example"`, listed),
		"ours.example. 300 IN MX 10 mx1.ours.example.",
		"mx1.ours.example. 300 IN A "+mxAddr.Addr().String(),
	)
	r.start()

	// One of the partner's servers delivers mail, and another is blocked.
	talk := longTimeouts
	talk.From = "<News@partner.example>"
	r.mustDeliver(good, mxAddr, lab.LegitimateOptions{Talk: talk, Messages: 2})
	talk = shortTimeouts
	talk.From = "<news@partner.example>"
	r.runDictionaryAttack(blocked, mxAddr, lab.DictionaryOptions{Talk: talk, Recipients: 30, PerSession: 15})
	r.awaitBlock(blocked)

	// The first line of each answer names the block, and a field has the command that removes it. The question "-"
	// reads the bounce.
	bounce := filepath.Join(r.dir, "bounce")
	text := "> <sales@ours.example>: connect to mx1.ours.example[" + mxAddr.Addr().String() + "]:25:\r\n" +
		">    Connection timed out\r\n" +
		"> Reporting-MTA: dns; mail2.partner.example\r\n"
	mustSucceed(t, os.WriteFile(bounce, []byte(text), 0o600))
	for _, question := range []string{"partner.example", "news@partner.example", "-"} {
		out := r.whyWithStdin(bounce, question)
		first, fields, _ := strings.Cut(out, "\n")
		namesBlock := containsAll(first, " is BLOCKED", blocked.String())
		if !namesBlock || !strings.Contains(fields, "mxshieldctl unblock "+blocked.String()) {
			t.Errorf("why %s: want the first line to name the block of %s:\n%s", question, blocked, out)
		}
	}

	// After an unblock, the answer has the last accepted and the last rejected message.
	second := time.Now().Unix()
	r.eventually("the next second has started, so that the unblock is later than the accepted mail", func() bool {
		return time.Now().Unix() > second
	})
	r.mustCtl("unblock", blocked.String())
	answer := ctlJSON[struct{ Answer control.Answer }](r, "why", "news@partner.example").Answer
	if answer.Result != control.ResultFree {
		t.Errorf("the answer has the result %v, want %v: %+v", answer.Result, control.ResultFree, answer)
	}
	if answer.LetIn.IsZero() {
		t.Errorf("the answer lacks the time of the unblock: %+v", answer)
	}
	if got := answer.Passed; got == nil || got.Source != good {
		t.Errorf("the accepted message is %+v, want one from %s", got, good)
	}
	if got := answer.Refused; got == nil || got.Source != blocked || got.Words != "user unknown" {
		t.Errorf("the rejected message is %+v, want one from %s to an unknown user", got, blocked)
	}

	// The answer for a host name also describes its address.
	type hostAnswer struct {
		control.Why
		Answer control.Answer
	}
	const host = "mail.partner.example"
	got := ctlJSON[hostAnswer](r, "why", host)
	if got.Prefix.Addr() != good {
		t.Errorf("why %s describes the address %s, want %s", host, got.Prefix.Addr(), good)
	}
	if got.Answer.About != host {
		t.Errorf("why %s has an answer about %q, want one about that name", host, got.Answer.About)
	}
}
