package logsearch

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// queueIDs holds the queue ID of the first message in each of sampleLogs.
var queueIDs = map[string]string{
	"postfix":   "4Xk1ZW2cJh",
	"exim":      "1tPabc-000123-4X",
	"sendmail":  "5BNACxyz000007",
	"opensmtpd": "0a1b2c3d",
}

// Each of sampleLogs has a message from the client partner at 10:12 on testDay, which is noon of that day.
func TestFindMessagesByQueueIDAndClient(t *testing.T) {
	for name, text := range sampleLogs {
		t.Run(name, func(t *testing.T) {
			id := queueIDs[name]
			midnight := testDay.Add(-12 * time.Hour)
			yesterday := testDay.Add(-24 * time.Hour)
			twoIDs := []string{"nobody", id}
			tests := []struct {
				name    string
				message Message
				found   bool
			}{
				{"one of two IDs", Message{IDs: twoIDs, Client: partner, From: midnight, To: testDay}, true},
				{"another client", Message{IDs: []string{id}, Client: netip.MustParseAddr("192.0.2.99")}, false},
				{"partial ID", Message{IDs: []string{id[1:]}, Client: partner}, false},
				{"any message from the client", Message{Client: partner, From: midnight}, true},
				{"any message from another client", Message{Client: netip.MustParseAddr("192.0.2.1")}, false},
				{"ID reused later", Message{IDs: []string{id}, Client: partner, From: testDay}, false},
				{"ID used earlier", Message{IDs: []string{id}, Client: partner, To: yesterday}, false},
			}
			var messages []Message
			for _, tt := range tests {
				messages = append(messages, tt.message)
			}

			got := FindMessages(t.Context(), writeLogInput(t, text), messages)

			for i, tt := range tests {
				if got.Evidence[i].Found != tt.found {
					t.Errorf("%s: got %+v, want Found to be %v", tt.name, got.Evidence[i], tt.found)
				}
			}
			first := got.Evidence[0]
			if first.ID != id || first.Source != partner || first.Outbound {
				t.Errorf("got %+v, want the inbound message %s from %s", first, id, partner)
			}
			if want := "news@partner.example"; name != "opensmtpd" && !strings.EqualFold(first.Sender, want) {
				t.Errorf("Sender = %q, want %q", first.Sender, want)
			}
			if !got.Complete || got.SearchedSince.IsZero() {
				t.Errorf("Complete = %v, SearchedSince = %v; want true and a time", got.Complete, got.SearchedSince)
			}
		})
	}
}

// TestFindMessagesRejectsForgedQueueIDs checks that a word that merely looks like a queue ID does not match.
func TestFindMessagesRejectsForgedQueueIDs(t *testing.T) {
	const proxiedID = "4Xk1ZW2cJi"
	const proxiedMessage = "Dec 23 10:30:00 mx1 postfix/smtpd[7]: NOQUEUE: client=mail.partner.example[192.0.2.10]\n" +
		"Dec 23 10:30:01 mx1 postfix/smtpd[7]: proxy-accept: END-OF-MESSAGE: 250 2.0.0 Ok: " +
		"queued as " + proxiedID + "; from=<a@partner.example> to=<joe@ours.example> proto=ESMTP helo=<x>\n"

	for name, text := range sampleLogs {
		text += proxiedMessage
		in := writeLogInput(t, text)

		// Search for every word of the log that could be a queue ID, except the real ones.
		for _, word := range plainWord.FindAllString(text, -1) {
			word = strings.Trim(word, ":.")
			isRealID := word == proxiedID || strings.HasPrefix(word, queueIDs[name]) // OpenSMTPD's evpid starts with it
			if isRealID || len(word) < minIDLength {
				continue
			}

			got := FindMessages(t.Context(), in, []Message{{IDs: []string{word}, Client: partner}})
			if got.Evidence[0].Found {
				t.Errorf("%s: %q was accepted as a queue ID, want no match", name, word)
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
	got := FindMessages(t.Context(), writeLogInput(t, text), []Message{{IDs: []string{"4Xk1ZW2cJh"}, Client: partner}})
	if evidence := got.Evidence[0]; !evidence.Found || evidence.Outbound {
		t.Errorf("FindMessages found %+v, want an inbound message", evidence)
	}
}

func TestFindMessagesIdentifiesLocalSender(t *testing.T) {
	tests := []struct{ name, queueID, log, wantLogin string }{
		{
			name:    "Postfix, with a login",
			queueID: "4Xk1ZW2cJh",
			log: `Dec 23 10:12:00 mx1 postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[192.0.2.10], sasl_method=PLAIN, sasl_username=anna@ours.example
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
`,
			wantLogin: "anna@ours.example",
		},
		{
			name:    "Exim, with a login",
			queueID: "1tPabc-000123-4X",
			log: "2026-12-23 10:12:01 1tPabc-000123-4X <= anna@ours.example H=home.example [192.0.2.10] " +
				"P=esmtpsa A=plain_login:anna@ours.example S=1200 for x@friend.example\n",
			wantLogin: "anna@ours.example",
		},
		{
			name:    "Postfix, from a local program",
			queueID: "4Xk1ZW3333",
			log: `Dec 23 10:12:00 mx1 postfix/pickup[7]: 4Xk1ZW3333: uid=33 from=<anna@ours.example>
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW3333: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:12:02 mx1 postfix/smtp[9]: 4Xk1ZW3333: to=<x@friend.example>, relay=mail.friend.example[192.0.2.1]:25, delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 ok)
`,
			wantLogin: "33",
		},
	}
	for _, tt := range tests {
		message := Message{IDs: []string{"ABCDEF", tt.queueID}} // the first ID is not in the log
		got := FindMessages(t.Context(), writeLogInput(t, tt.log), []Message{message})

		evidence := got.Evidence[0]
		if !evidence.Found || !evidence.Outbound {
			t.Errorf("%s: FindMessages found %+v, want an outbound message", tt.name, evidence)
		}
		if evidence.Login != tt.wantLogin {
			t.Errorf("%s: Login = %q, want %q", tt.name, evidence.Login, tt.wantLogin)
		}
	}
}

// TestFindMessagesByMessageID checks that the sender is found by the Message-ID, and that inbound mail with the same
// Message-ID is ignored.
func TestFindMessagesByMessageID(t *testing.T) {
	const id = "CAF+x_4Xk1ZW-9@mail.ours.example"
	for queueID, text := range map[string]string{
		"4Xk1ZW2cJh": `Dec 23 10:12:00 mx1 postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[192.0.2.10], sasl_method=PLAIN, sasl_username=anna@ours.example
Dec 23 10:12:00 mx1 postfix/cleanup[9]: 4Xk1ZW2cJh: message-id=<` + id + `>
Dec 23 10:12:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJh: from=<anna@ours.example>, size=1200, nrcpt=1 (queue active)
Dec 23 10:13:00 mx1 postfix/smtpd[7]: 4Xk1ZW2cJi: client=mail.other.example[192.0.2.99]
Dec 23 10:13:00 mx1 postfix/cleanup[9]: 4Xk1ZW2cJi: message-id=<` + id + `>
Dec 23 10:13:01 mx1 postfix/qmgr[8]: 4Xk1ZW2cJi: from=<joe@other.example>, size=1200, nrcpt=1 (queue active)
`,
		"1tPabc-000123-4X": "2026-12-23 10:12:01 1tPabc-000123-4X <= anna@ours.example H=home.example [192.0.2.10] P=esmtpsa A=plain_login:anna@ours.example S=1200 id=" + id + " for x@friend.example\n",
	} {
		got := FindMessages(t.Context(), writeLogInput(t, text), []Message{
			{IDs: []string{"15.20.1234.5"}, MessageID: id}, // the queue ID is not in the log
			{MessageID: "x" + id},                          // one character more
			{MessageID: id[:len(id)-1]},                    // one character less
		})

		first := got.Evidence[0]
		if !first.Found || first.ID != queueID {
			t.Errorf("FindMessages found %+v, want the message %s", first, queueID)
		}
		if !first.Outbound || first.Login != "anna@ours.example" {
			t.Errorf("%s: FindMessages found %+v, want an outbound message from anna@ours.example", queueID, first)
		}
		if got.Evidence[1].Found || got.Evidence[2].Found {
			t.Errorf("%s: FindMessages found %+v for similar Message-IDs, want nothing", queueID, got.Evidence[1:])
		}
	}
}

// The line with the login can be in an older block than the one with the Message-ID.
func TestResolvedQueueIDMakesBlockRelevant(t *testing.T) {
	const id = "20261223101200.17@ours.example"
	older := []byte("Dec 23 10:12:00 mx1 postfix/pickup[7]: 4Xk1ZW2cJh: uid=33 from=<anna@ours.example>")
	newer := []byte("Dec 23 10:12:00 mx1 postfix/cleanup[9]: 4Xk1ZW2cJh: message-id=<" + id + ">")

	s := newMessageSearch([]Message{{MessageID: id}})
	if s.isRelevant(older) {
		t.Error("the older block is relevant before the queue ID is known")
	}

	s.resolveMessageIDs(func(yield func([]byte, time.Time) bool) { yield(newer, testDay) })
	if !s.isRelevant(older) {
		t.Error("the older block is not relevant, although it has the queue ID")
	}
}

func TestFindMessagesHandlesThousandsInOnePass(t *testing.T) {
	var text strings.Builder
	var messages []Message
	client := netip.MustParseAddr("198.18.0.0")
	for i := range 3000 {
		id := fmt.Sprintf("4Xk%07X", i)
		fmt.Fprintf(&text, "Dec 23 10:12:00 mx1 postfix/smtpd[%d]: %s: client=unknown[%s]\n", i, id, client)
		fmt.Fprintf(&text, "Dec 23 10:12:01 mx1 postfix/qmgr[8]: %s: from=<x@evil.example>, "+
			"size=1200, nrcpt=1 (queue active)\n", id)
		messages = append(messages, Message{IDs: []string{id}, Client: client, From: testDay.Add(-12 * time.Hour)})
		client = client.Next()
	}

	got := FindMessages(t.Context(), writeLogInput(t, text.String()), messages)

	for i, evidence := range got.Evidence {
		if !evidence.Found {
			t.Fatalf("message %d was not found, want all found", i)
		}
	}
}
