package logsearch

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// queueIDs holds the queue ID of the first message in each of sampleLogs.
var queueIDs = map[string]string{"postfix": "4Xk1ZW2cJh", "exim": "1tPabc-000123-4X", "sendmail": "5BNACxyz000007", "opensmtpd": "0a1b2c3d"}

func TestFindMessagesByQueueIDAndClient(t *testing.T) {
	partner := netip.MustParseAddr("192.0.2.10")
	other := netip.MustParseAddr("192.0.2.99")
	for name, text := range sampleLogs {
		t.Run(name, func(t *testing.T) {
			got := FindMessages(t.Context(), writeLogInput(t, text), []Message{
				{IDs: []string{"nobody", queueIDs[name]}, Client: partner, From: testDay.Add(-12 * time.Hour), To: testDay},
				{IDs: []string{queueIDs[name]}, Client: other},
				{IDs: []string{queueIDs[name][1:]}, Client: partner},
				{Client: partner, From: testDay.Add(-12 * time.Hour)},
				{Client: netip.MustParseAddr("192.0.2.1")},
				{IDs: []string{queueIDs[name]}, Client: partner, From: testDay},                    // the ID was reused later
				{IDs: []string{queueIDs[name]}, Client: partner, To: testDay.Add(-24 * time.Hour)}, // the ID was used earlier
			})
			if p := got.Evidence[0]; !p.Found || p.ID != queueIDs[name] || p.Source != partner || p.Outbound || !strings.EqualFold(p.Sender, "news@partner.example") && name != "opensmtpd" {
				t.Errorf("%+v", p)
			}
			if !got.Evidence[3].Found || got.Evidence[4].Found || got.Evidence[5].Found || got.Evidence[6].Found {
				t.Errorf("search for any message from a client: %+v", got.Evidence[3:])
			}
			if got.Evidence[1].Found || got.Evidence[2].Found {
				t.Errorf("matched another client or a partial ID: %+v", got.Evidence[1:])
			}
			if !got.Complete || got.SearchedSince.IsZero() {
				t.Errorf("%+v", got)
			}
		})
	}
}

// TestFindMessagesRejectsForgedQueueIDs checks that a word that merely looks like a queue ID does not match.
func TestFindMessagesRejectsForgedQueueIDs(t *testing.T) {
	partner := netip.MustParseAddr("192.0.2.10")
	for name, text := range sampleLogs {
		text += "Dec 23 10:30:00 mx1 postfix/smtpd[7]: NOQUEUE: client=mail.partner.example[192.0.2.10]\n" +
			"Dec 23 10:30:01 mx1 postfix/smtpd[7]: proxy-accept: END-OF-MESSAGE: 250 2.0.0 Ok: queued as 4Xk1ZW2cJi; from=<a@partner.example> to=<joe@ours.example> proto=ESMTP helo=<x>\n"
		words := strings.FieldsFunc(text, func(c rune) bool { return !idBytes[byte(c)] })
		for _, word := range words {
			// OpenSMTPD's evpid starts with the queue ID.
			word = strings.Trim(word, ":.")
			if len(word) < 5 || strings.HasPrefix(word, queueIDs[name]) || word == "4Xk1ZW2cJi" {
				continue
			}
			if p := FindMessages(t.Context(), writeLogInput(t, text), []Message{{IDs: []string{word}, Client: partner}}).Evidence[0]; p.Found {
				t.Errorf("%s: %q was accepted as a queue ID", name, word)
			}
		}
	}
}

// TestFindMessagesWithBeforeQueueFilter covers a before-queue filter, with which Postfix logs the queue ID in the
// proxy-accept line.
func TestFindMessagesWithBeforeQueueFilter(t *testing.T) {
	text := `Dec 23 10:12:00 mx1 postfix/smtpd[7]: connect from mail.partner.example[192.0.2.10]
Dec 23 10:12:00 mx1 postfix/smtpd[7]: NOQUEUE: client=mail.partner.example[192.0.2.10]
Dec 23 10:12:01 mx1 postfix/smtpd[9]: 4Xk1ZW2cJh: client=localhost[127.0.0.1], orig_client=mail.partner.example[192.0.2.10]
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<a@partner.example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:12:01 mx1 postfix/smtpd[7]: proxy-accept: END-OF-MESSAGE: 250 2.0.0 Ok: queued as 4Xk1ZW2cJh; from=<a@partner.example> to=<joe@ours.example> proto=ESMTP helo=<mail.partner.example>
`
	got := FindMessages(t.Context(), writeLogInput(t, text), []Message{{IDs: []string{"4Xk1ZW2cJh"}, Client: netip.MustParseAddr("192.0.2.10")}})
	if p := got.Evidence[0]; !p.Found || p.Outbound {
		t.Errorf("%+v", p)
	}
}

// BenchmarkFindLetters searches for messages that are not in the log, so the whole log is scanned.
func BenchmarkFindLetters(b *testing.B) {
	var text strings.Builder
	for i := 0; text.Len() < 64<<20; i++ {
		fmt.Fprintf(&text, "Dec 23 10:12:01 mx1 postfix/qmgr[8]: %010X: from=<News%d@Friend.Example>, size=1200, nrcpt=1 (queue active)\n", i, i)
	}
	in := writeLogInput(b, text.String())
	for _, n := range []int{1, 2000} {
		messages := make([]Message, n)
		for i := range messages {
			messages[i] = Message{IDs: []string{fmt.Sprintf("4XkZ%06d", i)}, Client: netip.MustParseAddr("192.0.2.10")}
		}
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			b.SetBytes(int64(text.Len()))
			for b.Loop() {
				if got := FindMessages(b.Context(), in, messages); got.Evidence[0].Found || !got.Complete {
					b.Fatalf("%+v", got.Evidence[0])
				}
			}
		})
	}
}

func TestFindMessagesIdentifiesLocalSender(t *testing.T) {
	for name, text := range map[string]string{
		"4Xk1ZW2cJh": `Dec 23 10:12:00 mx1 postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[192.0.2.10], sasl_method=PLAIN, sasl_username=anna@ours.example
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
`,
		"1tPabc-000123-4X": "2026-12-23 10:12:01 1tPabc-000123-4X <= anna@ours.example H=home.example [192.0.2.10] P=esmtpsa A=plain_login:anna@ours.example S=1200 for x@friend.example\n",
		"4Xk1ZW3333": `Dec 23 10:12:00 mx1 postfix/pickup[7]: 4Xk1ZW3333: uid=33 from=<anna@ours.example>
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW3333: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:12:02 mx1 postfix/smtp[9]: 4Xk1ZW3333: to=<x@friend.example>, relay=mail.friend.example[192.0.2.1]:25, delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 ok)
`,
	} {
		want := "anna@ours.example"
		if strings.Contains(text, "uid=33") {
			want = "33"
		}
		got := FindMessages(t.Context(), writeLogInput(t, text), []Message{{IDs: []string{"ABCDEF", name}}})
		if p := got.Evidence[0]; !p.Found || !p.Outbound || p.Login != want {
			t.Errorf("%s: %+v", name, p)
		}
	}
}

// TestFindMessagesByMessageID checks that the sender is found by the Message-ID, and that inbound mail with the same
// Message-ID is ignored.
func TestFindMessagesByMessageID(t *testing.T) {
	const id = "CAF+x_4Xk1ZW-9@mail.ours.example"
	for name, text := range map[string]string{
		"4Xk1ZW2cJh": `Dec 23 10:12:00 mx1 postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[192.0.2.10], sasl_method=PLAIN, sasl_username=anna@ours.example
Dec 23 10:12:00 mx1 postfix/cleanup[9]: 4Xk1ZW2cJh: message-id=<` + id + `>
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:13:00 mx1 postfix/smtpd[7]: 4Xk1ZW2cJi: client=mail.other.example[192.0.2.99]
Dec 23 10:13:00 mx1 postfix/cleanup[9]: 4Xk1ZW2cJi: message-id=<` + id + `>
Dec 23 10:13:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJi: from=<joe@other.example>, size=1200, nrcpt=1 (queue active)
`,
		"1tPabc-000123-4X": "2026-12-23 10:12:01 1tPabc-000123-4X <= anna@ours.example H=home.example [192.0.2.10] P=esmtpsa A=plain_login:anna@ours.example S=1200 id=" + id + " for x@friend.example\n",
	} {
		got := FindMessages(t.Context(), writeLogInput(t, text), []Message{{IDs: []string{"15.20.1234.5"}, MessageID: id}, {MessageID: "x" + id}, {MessageID: id[:len(id)-1]}})
		if p := got.Evidence[0]; !p.Found || !p.Outbound || p.ID != name || p.Login != "anna@ours.example" || got.Evidence[1].Found || got.Evidence[2].Found {
			t.Errorf("%s: %+v", name, got.Evidence)
		}
	}
}

func TestFindMessagesHandlesThousandsInOnePass(t *testing.T) {
	var text strings.Builder
	var messages []Message
	for i := range 3000 {
		id := fmt.Sprintf("4Xk%07X", i)
		a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
		fmt.Fprintf(&text, "Dec 23 10:12:00 mx1 postfix/smtpd[%d]: %s: client=unknown[%s]\n", i, id, a)
		fmt.Fprintf(&text, "Dec 23 10:12:01 mx1 postfix/qmgr[8]: %s: from=<x@evil.example>, size=1200, nrcpt=1 (queue active)\n", id)
		messages = append(messages, Message{IDs: []string{id}, Client: a, From: testDay.Add(-12 * time.Hour)})
	}
	for i, p := range FindMessages(t.Context(), writeLogInput(t, text.String()), messages).Evidence {
		if !p.Found {
			t.Fatalf("message %d was not found", i)
		}
	}
}
