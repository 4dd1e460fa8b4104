package diagnose

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"mime/quotedprintable"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// A sample is a text in testdata. namesBlockedClient is true if it leads to 192.0.2.20 as a sending server.
type sample struct {
	name, text         string
	namesBlockedClient bool
}

func readSamples(t *testing.T) (samples []sample) {
	paths, _ := filepath.Glob("testdata/texts/*.txt")
	if len(paths) == 0 {
		t.Fatal("found no sample texts")
	}
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		head, text, _ := strings.Cut(string(content), "---\n")
		isWebSite := strings.HasPrefix(text, "https://") // it is a clue only as long as the text has no sender
		isBlocked := strings.Contains(head, "result: blocked") && !isWebSite
		samples = append(samples, sample{filepath.Base(path), text, isBlocked})
	}
	return samples
}

// wrappers surround a text with what people and mail programs add on its way to the helpdesk. None of them names a
// blocked client. The web site in one signature is on a blocked host.
var wrappers = []func(string) string{
	func(s string) string { return s + signature },
	func(s string) string { return s + "\n-- \nBen Ito, Friend Ltd\nhttps://www.partner.example/ben\n" },
	func(s string) string { return "ben@friend.example\nMon 12/21/2026 9:14 AM\n\nCan you help?\n\n" + s },
	func(s string) string {
		return "From: Ben <ben@friend.example>\nTo: help@ours.example\nSubject: Fwd\n\n" + s
	},
	func(s string) string {
		return "From: Ann <ann@ours.example>\nCc: joe@far.example\n\nPlease check.\n\n" + s
	},
	func(s string) string {
		return "Received: from out.friend.example (out.friend.example [198.51.100.7])\n" +
			"\tby mx1.ours.example (Postfix) with ESMTPS id 4Xk1ZW2cJh; Mon, 21 Dec 2026 09:11:12 +0100\n" +
			"Message-ID: <1@out.friend.example>\nFrom: ben@friend.example\n\n" + s
	},
	func(s string) string {
		return "See below.\n\n-----Original Message-----\nFrom: Ben <ben@friend.example>\nSubject: FW: mail\n\n" + s
	},
	func(s string) string {
		return "---------- Forwarded message ---------\nFrom: Ben <ben@friend.example>\nTo: <ann@ours.example>\n\n" + s
	},
	func(s string) string { return "Ben <ben@friend.example> wrote:\n" + pasteForms["quoted"](s) + "\n" },
	func(s string) string {
		return s + "\n-----Original Message-----\nFrom: help@ours.example\nTo: ben@friend.example\n\nTry again.\n"
	},
	wrapLines,
}

// encodings change the whole text, as the last step before it is pasted.
var encodings = []func(string) string{
	pasteForms["plain"],
	pasteForms["crlf"],
	pasteForms["html"],
	func(s string) string {
		var b strings.Builder
		w := quotedprintable.NewWriter(&b)
		_, _ = w.Write([]byte(s)) // a strings.Builder does not fail
		_ = w.Close()
		return "Content-Transfer-Encoding: quoted-printable\r\n\r\n" + b.String()
	},
	func(s string) string {
		encoded := base64.StdEncoding.EncodeToString([]byte(s))
		text := "Content-Transfer-Encoding: base64\n\n"
		for ; len(encoded) > 76; encoded = encoded[76:] {
			text += encoded[:76] + "\n"
		}
		return text + encoded + "\n"
	},
}

// mentionsOfClient name the blocked client 198.18.44.20, which no sample does.
var mentionsOfClient = []string{
	"Our outgoing address is 198.18.44.20.",
	"Please unblock [198.18.44.20]",
	"Our servers are in 198.18.44.16/28.",
	"Our pool: 198.18.44.10-198.18.44.30",
	"X-Originating-IP: [198.18.44.20]",
}

// TestWrappedTextsNeverHideABlock wraps the samples in random combinations of forwards, quotes, headers and signatures.
func TestWrappedTextsNeverHideABlock(t *testing.T) {
	const rounds = 4
	random := rand.New(rand.NewPCG(1, 2))

	blocking := serviceBlocking(t, "192.0.2.20/32", "192.0.2.80/32", "198.18.44.20/32")
	blockingOnPeer := serviceBlocking(t)
	addPeer(blockingOnPeer, "192.0.2.20/32", "198.18.44.20/32")
	blockingOthers := serviceBlocking(t, "198.18.200.1/32")
	addPeer(blockingOthers, "198.18.200.2/32")

	for _, s := range readSamples(t) {
		for round := range rounds {
			text, client := s.text, "192.0.2.20"
			if !s.namesBlockedClient {
				client = "198.18.44.20"
				mention := mentionsOfClient[random.IntN(len(mentionsOfClient))]
				text = []string{mention + "\n\n" + text, text + "\n" + mention + "\n"}[random.IntN(2)]
			}
			for range 1 + random.IntN(5) {
				text = wrappers[random.IntN(len(wrappers))](text)
			}
			encode := encodings[random.IntN(len(encodings))]
			if strings.Contains(text, "Content-Transfer-Encoding:") || strings.Contains(text, "=?UTF-8?") {
				encode = pasteForms["crlf"] // mail programs do not encode a text twice
			}
			pasted := encode(text)
			name := fmt.Sprintf("%s, round %d", s.name, round)

			got := []*Service{blocking, blockingOnPeer}[round%2].Diagnose(t.Context(), pasted)
			isDenial := got.Result == control.ResultFree || got.Result == control.ResultElsewhere
			if isDenial || !reportsBlock(&got, client) {
				t.Errorf("%s: got %s: %q, want the block of %s, for:\n%s", name, got.Result, got.Words, client, text)
			}
			if got = blockingOthers.Diagnose(t.Context(), pasted); got.Result == control.ResultBlocked {
				t.Errorf("%s: got %q although nothing in it is blocked, for:\n%s", name, got.Words, text)
			}
		}
	}
}
