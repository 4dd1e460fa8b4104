package complaints

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// isInternal treats loopback and 203.0.113.0/24 as the site's own addresses.
func isInternal(a netip.Addr) bool {
	return a.IsLoopback() || netip.MustParsePrefix("203.0.113.0/24").Contains(a)
}

// These tell Parse whether a user has moved the message to the Junk folder.
const inJunk, notInJunk = true, false

const messageTail = "From: News <news@shop.example>\nTo: anna@ours.example\nSubject: Buy\n\nBuy now.\n"

// arrival is when the test messages reached this site.
var arrival = time.Date(2026, 12, 23, 9, 12, 0, 0, time.UTC)

// receivedFields holds Received fields as various servers write them. The client is 198.51.100.7 or 2001:db8::7.
var receivedFields = map[string]string{
	"Postfix": `Received: from mail.shop.example (mail.shop.example [198.51.100.7])
	(using TLSv1.3 with cipher TLS_AES_256_GCM_SHA384 (256/256 bits))
	(Client CN "x by mx.ours.example with ESMTP id FORGED1", Issuer "?" (not verified))
	by mx.ours.example (Postfix) with ESMTPS id 4Xk1ZW2cJh
	for <anna@ours.example>; Wed, 23 Dec 2026 10:12:00 +0100 (CET)
`,
	"Postfix, an address as HELO": `Received: from [192.0.2.66] (unknown [198.51.100.7])
	by mx.ours.example (Postfix) with ESMTP id 4Xk1ZW2cJh; Wed, 23 Dec 2026 10:12:00 +0100
`,
	"behind amavis, delivered by Dovecot": `Return-Path: <news@shop.example>
Delivered-To: anna@ours.example
Received: from mx.ours.example ([127.0.0.1])
	by mx.ours.example with LMTP
	id gLsCN3DcamrkCQAAjubtDA
	(envelope-from <news@shop.example>)
	for <anna@ours.example>; Wed, 23 Dec 2026 10:12:02 +0100
Received: from localhost (localhost [127.0.0.1])
	by mx.ours.example (Postfix) with ESMTP id 4Xk1ZX0aBc
	for <anna@ours.example>; Wed, 23 Dec 2026 10:12:02 +0100 (CET)
Received: from mx.ours.example ([127.0.0.1])
	by localhost (mx.ours.example [127.0.0.1]) (amavis, port 10024)
	with ESMTP id pY3jh6UXBuYW for <anna@ours.example>;
	Wed, 23 Dec 2026 10:12:01 +0100 (CET)
Received: from mail.shop.example (mail.shop.example [198.51.100.7])
	by mx.ours.example (Postfix) with ESMTPS id 4Xk1ZW2cJh
	for <anna@ours.example>; Wed, 23 Dec 2026 10:12:00 +0100 (CET)
`,
	"a filter in front of the queue": `Received: from mx.ours.example (localhost [127.0.0.1])
	by mx.ours.example (Postfix) with ESMTP id 4Xk1ZW2cJh; Wed, 23 Dec 2026 10:12:02 +0100 (CET)
Received: from mail.shop.example (mail.shop.example [198.51.100.7])
	by mx.ours.example (Postfix) with ESMTPS; Wed, 23 Dec 2026 10:12:00 +0100 (CET)
`,
	"a separate IMAP server": `Received: from mx.ours.example (mx.ours.example [203.0.113.5])
	by box.ours.example with LMTP id QMLkIi5tYGrC9QEA; Wed, 23 Dec 2026 10:12:02 +0100
Received: from mail.shop.example (mail.shop.example [IPv6:2001:db8::7])
	by mx.ours.example (Postfix) with ESMTPS id 4Xk1ZW2cJh; Wed, 23 Dec 2026 10:12:00 +0100
`,
	"Exim": `Received: from mail.shop.example ([198.51.100.7] helo=[192.0.2.66])
	by mx.ours.example with esmtps  (TLS1.3) tls TLS_AES_256_GCM_SHA384
	(Exim 4.96)
	(envelope-from <"a) id FORGED1 (b"@shop.example>)
	id 1tPabc-00001234567-4X12
	for anna@ours.example;
	Wed, 23 Dec 2026 10:12:00 +0100
`,
	"Exim, no name, with port": `Received: from [198.51.100.7]:40112 (helo=mail.shop.example)
	by mx.ours.example with esmtp (Exim 4.96) (envelope-from <a@shop.example>)
	id 1tPabc-000123-4X; Wed, 23 Dec 2026 10:12:00 +0100
`,
	"Sendmail": `Received: from mail.shop.example (root@shop.example [198.51.100.7] (may be forged))
	by mx.ours.example (8.17.1/8.17.1/Debian-2) with ESMTP id 5BNACxyz000007
	for <anna@ours.example>; Wed, 23 Dec 2026 10:12:00 +0100
`,
	"OpenSMTPD": `Received: from mail.shop.example (mail.shop.example [198.51.100.7])
	by mx.ours.example (OpenSMTPD) with ESMTPS id 0a1b2c3d (TLSv1.3:TLS_AES_256_GCM_SHA384:256:NO)
	for <anna@ours.example>;
	Wed, 23 Dec 2026 10:12:00 +0100 (CET)
`,
	"Courier": `Received: from mail.shop.example (mail.shop.example [::ffff:198.51.100.7])
  (TLS: TLSv1.3,128bits) by mx.ours.example with ESMTPS
  id 00000000000A0B12.000000006A6ADC70.00001A2B; Wed, 23 Dec 2026 10:12:00 +0100
`,
}

// forgedReceived is a Received field that the sender placed below the local MTA's field.
const forgedReceived = "Received: from bank.example (bank.example [192.0.2.1]) " +
	"by mx.ours.example (Postfix) with ESMTP id FORGED2; Wed, 23 Dec 2026 09:00:00 +0100\n"

func TestParseFindsClientInReceivedFields(t *testing.T) {
	for name, lines := range receivedFields {
		message := lines + forgedReceived + messageTail
		oddLines := "X-Gr\xfc\xdfe: \xff\xfe\nno field at all\n" + lines +
			"\x00\x01: x\n" + forgedReceived + messageTail
		const outlookType = `application/octet-stream; name="Buy now.eml"`

		for form, text := range map[string]string{
			"bare":                     message,
			"CRLF":                     strings.ReplaceAll(message, "\n", "\r\n"),
			"BOM":                      "\xef\xbb\xbf" + message,
			"mbox":                     "From news@shop.example Wed Dec 23 10:12:00 2026\n" + message,
			"odd lines and 8-bit text": oddLines,
			"forwarded":                forwardedMessage("message/rfc822", "7bit", message),
			"forwarded by Outlook":     forwardedMessage(outlookType, "base64", encodeBase64(message)),
			"reported by a user":       strings.Replace(arfReport("198.51.100.7", message), "ESMTPS", "ESMTPSA", 1),
		} {
			c, err := Parse([]byte(text), isInternal, notInJunk)
			if err != nil {
				t.Errorf("%s, %s: Parse: %v", name, form, err)
				continue
			}

			isClient := slices.Contains([]string{"198.51.100.7", "2001:db8::7"}, c.Client.String())
			if !isClient || c.IsFeedbackReport {
				t.Errorf("%s, %s: Parse = %+v, want a complaint about 198.51.100.7 or 2001:db8::7", name, form, c)
			}
			if len(c.QueueIDs) == 0 || strings.Contains(fmt.Sprint(c.QueueIDs), "FORGED") {
				t.Errorf("%s, %s: queue IDs = %q, want at least one, and no forged one", name, form, c.QueueIDs)
			}
			if !c.LatestArrival.Equal(arrival) {
				t.Errorf("%s, %s: arrival = %v, want %v", name, form, c.LatestArrival, arrival)
			}
		}
	}
}

// forwardedMessage returns a message from an authenticated local user with another message attached.
func forwardedMessage(kind, encoding, inside string) string {
	return `Received: from laptop (home.example [192.0.2.200]) ` +
		`by mx.ours.example (Postfix) with ESMTPSA id 4Xk1ZY1111; Wed, 23 Dec 2026 11:00:00 +0100
From: anna@ours.example
To: spam@ours.example
Content-Type: multipart/mixed; boundary="=_b"

--=_b
Content-Type: text/plain

Look at this.
--=_b
Content-Type: ` + kind + `
Content-Transfer-Encoding: ` + encoding + `
Content-Disposition: attachment

` + inside + `
--=_b--
`
}

// encodeBase64 encodes text in lines of 76 characters, as MIME does.
func encodeBase64(text string) string {
	encoded := base64.StdEncoding.EncodeToString([]byte(text))
	var b strings.Builder
	for line := range slices.Chunk([]byte(encoded), 76) {
		b.Write(append(line, '\n'))
	}
	return b.String()
}

// arfReport returns a report in the Abuse Reporting Format.
func arfReport(source, inside string) string {
	return `Received: from fbl.provider.example (fbl.provider.example [198.51.100.99]) ` +
		`by mx.ours.example (Postfix) with ESMTPS id 4Xk1ZZ2222; Wed, 23 Dec 2026 12:00:00 +0100
From: <feedback@provider.example>
Content-Type: multipart/report; report-type=feedback-report; boundary="part1"

--part1
Content-Type: text/plain; charset="US-ASCII"

This is a report about mail from ` + source + `.
--part1
Content-Type: message/feedback-report

Feedback-Type: abuse
User-Agent: Provider-Feedback/1.0
Version: 1
Source-IP: ` + source + `

--part1
Content-Type: message/rfc822
Content-Disposition: inline

` + inside + `
--part1--
`
}

// A provider's report about mail from one of the site's own addresses is not a complaint about any client.
func TestParseRecognizesFeedbackReport(t *testing.T) {
	report := arfReport("203.0.113.5",
		"Received: from mx.ours.example (mx.ours.example [203.0.113.5]) "+
			"by in.provider.example with ESMTPS id abc1234567\n"+
			"Received: from laptop (home.example [192.0.2.200]) "+
			"by mx.ours.example (Postfix) with ESMTPSA id 4Xk1ZW2cJh\n"+
			"DKIM-Signature: v=1; d=bank.example\n"+messageTail)

	c, err := Parse([]byte(report), isInternal, notInJunk)
	if err != nil {
		t.Fatalf("Parse: %v", err)
	}
	if !c.IsFeedbackReport || c.Client.IsValid() || !slices.Contains(c.QueueIDs, "4Xk1ZW2cJh") {
		t.Errorf("Parse = %+v, want a feedback report about 4Xk1ZW2cJh without a client", c)
	}
}

// Providers fill in the fields of RFC 5965 in different ways.
func TestParseAcceptsProviderARFVariants(t *testing.T) {
	const ours = "Received: from laptop (home.example [192.0.2.200]) " +
		"by mx.ours.example (Postfix) with ESMTPSA id 4Xk1ZW2cJh; Wed, 23 Dec 2026 10:12:00 +0100\n"

	for name, form := range map[string]struct{ report, kind, mail string }{
		"all fields, and a mail without recipients": {
			"Feedback-Type: abuse\nUser-Agent: Webmail-Feedback/2.0\nVersion: 0.1\n" +
				"Original-Mail-From: <carl@ours.example>\nArrival-Date: Wed, 23 Dec 2026 09:15:00 +0000\n" +
				"Source-IP: 203.0.113.5\nReported-Domain: ours.example\n",
			"message/rfc822",
			"X-Apparently-To: REDACTED; Wed, 23 Dec 2026 09:15:00 +0000\n" +
				"Received: from 203.0.113.5 (EHLO mx.ours.example) by 10.197.0.1 with SMTPs; " +
				"Wed, 23 Dec 2026 09:15:00 +0000\n" + ours,
		},
		"only the header": {
			"Feedback-Type: Abuse\nUser-Agent: FBL/1.0\nVersion: 1\n" +
				"Received-Date: Wed, 23 Dec 2026 04:15:00 -0500\nSource-IP: 203.0.113.5\n",
			"message/rfc822-headers",
			"Received: from mx.ours.example ([203.0.113.5]) " +
				"by in-01.provider.example with ESMTPS id 9XkQzzzzzz; Wed, 23 Dec 2026 04:15:00 -0500\n" + ours,
		},
		"no address, CRLF, and hops inside the provider": {
			"Feedback-Type: abuse\r\nUser-Agent: x\r\nVersion: 1\r\n",
			"text/rfc822-headers",
			"Received: from A1.prod.example (2001:db8::1) by B2.prod.example (2001:db8::2) " +
				"with Microsoft SMTP Server id 15.20.1.2; Wed, 23 Dec 2026 09:16:00 +0000\r\n" +
				"Received: from mx.ours.example (203.0.113.5) by A1.prod.example (10.0.0.1) " +
				"with Microsoft SMTP Server id 15.20.1.2 via Frontend Transport; " +
				"Wed, 23 Dec 2026 09:15:00 +0000\r\n" + ours,
		},
		"the mail waited for three days": {
			"Feedback-Type: opt-out\nUser-Agent: x\nVersion: 1\nSource-IP: 203.0.113.5\n",
			"message/rfc822",
			"Received: from mx.ours.example ([203.0.113.5]) " +
				"by in.provider.example with ESMTPS id 9XkQzzzzzz; Sat, 26 Dec 2026 09:15:00 +0000\n" + ours,
		},
	} {
		text := "From: <fbl@provider.example>\n" +
			"Content-Type: multipart/report; boundary=\"b\"; report-type=feedback-report\n\n" +
			"--b\nContent-Type: message/feedback-report\n\n" +
			form.report + "\n--b\nContent-Type: " + form.kind + "\n\n" + form.mail + "Subject: x\n\n--b--\n"

		c, err := Parse([]byte(text), isInternal, notInJunk)
		if err != nil {
			t.Errorf("%s: Parse: %v", name, err)
			continue
		}
		if !c.IsFeedbackReport || c.NotSpam || !slices.Contains(c.QueueIDs, "4Xk1ZW2cJh") {
			t.Errorf("%s: Parse = %+v, want a feedback report about the spam 4Xk1ZW2cJh", name, c)
		}
		if !c.EarliestArrival.Equal(arrival) {
			t.Errorf("%s: earliest arrival = %v, want %v", name, c.EarliestArrival, arrival)
		}
	}
}

func TestParseReturnsCauseForInvalidComplaints(t *testing.T) {
	const (
		login = "Received: from laptop (home.example [192.0.2.200]) " +
			"by mx.ours.example (Postfix) with ESMTPSA id 4Xk1ZW2cJh\n"
		program = "Received: by mx.ours.example (Postfix, from userid 33) id 4Xk1ZW2cJh\n"
		fetched = "Received: from pop.example (pop.example [198.51.100.8]) " +
			"by mx.ours.example with POP3 (fetchmail-6.4.37) for <anna@localhost>\n"
		loopback = "Received: from a (a [127.0.0.1]) by b with SMTP id 1234567\n"
	)
	loginFromInside := strings.Replace(login, "192.0.2.200", "203.0.113.9", 1)
	authFailureReport := strings.Replace(arfReport("203.0.113.5", login+messageTail), "abuse", "auth-failure", 1)
	manyHops := strings.Repeat(loopback, 100) + receivedFields["Postfix"]

	for _, tt := range []struct {
		name string
		text string
		want Cause
	}{
		{"empty", "", CauseNotMail},
		{"no header", "hello", CauseNotMail},
		{"Outlook's .msg format", "\xd0\xcf\x11\xe0\xa1\xb1", CauseNotMail},
		{"no Received field", messageTail, CauseNotReceivedHere},
		{"local user", login + messageTail, CauseLocalSender},
		{"local user on an internal address", loginFromInside + forgedReceived + messageTail, CauseLocalSender},
		{"report about an authentication failure", authFailureReport, CauseNotComplaint},
		{"report about an unidentifiable message", arfReport("203.0.113.5", messageTail), CauseNotMail},
		{"local program", program + messageTail, CauseLocalSender},
		{"fetched from another server", fetched + messageTail, CauseNotReceivedHere},
		{"too many internal hops", manyHops + messageTail, CauseNotReceivedHere},
	} {
		isFromJunk := tt.want == CauseLocalSender // otherwise, a local message is a report about its sender
		_, err := Parse([]byte(tt.text), isInternal, isFromJunk)
		rejection, ok := errors.AsType[*RejectError](err)
		if !ok || rejection.Cause != tt.want || rejection.Text == "" {
			t.Errorf("%s: Parse = %v, want an explained rejection with the cause %s", tt.name, err, tt.want)
		}
	}
}

// Huge and deeply nested messages are parsed quickly, and their client is still found.
func TestParseHandlesHugeAndNestedMessages(t *testing.T) {
	nested := messageTail
	for i := range 500 {
		nested = fmt.Sprintf("Content-Type: multipart/mixed; boundary=b%d\n\n--b%d\n%s\n--b%d--\n", i, i, nested, i)
	}

	for name, text := range map[string]string{
		"nested": "From: x\n" + nested,
		"many parts": "From: x\nContent-Type: multipart/mixed; boundary=b\n\n" +
			strings.Repeat("--b\n\nx\n", 200_000),
		"many fields":    strings.Repeat("X-A: b\n", 200_000),
		"one long line":  "X-A: " + strings.Repeat("(", 2<<20),
		"many more hops": strings.Repeat(forgedReceived, 10_000),
	} {
		start := time.Now()
		c, err := Parse([]byte(receivedFields["Postfix"]+text), isInternal, notInJunk)
		if err != nil || c.Client.String() != "198.51.100.7" {
			t.Errorf("%s: Parse = %+v, %v, want a complaint about 198.51.100.7", name, c, err)
		}
		if d := time.Since(start); d > 5*time.Second {
			t.Errorf("%s: Parse took %s, want at most 5s", name, d)
		}
	}
}

// FuzzRead checks that the local MTA's Received field determines the client, whatever follows it.
func FuzzRead(f *testing.F) {
	for _, lines := range receivedFields {
		f.Add([]byte(lines + forgedReceived + messageTail))
		f.Add([]byte(arfReport("203.0.113.5", lines+messageTail)))
		f.Add([]byte(forwardedMessage("message/rfc822", "quoted-printable", lines+messageTail)))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		if c, err := Parse(text, isInternal, notInJunk); err == nil && !c.IsFeedbackReport {
			if !c.Client.IsValid() || isInternal(c.Client) || len(c.QueueIDs) == 0 {
				t.Errorf("Parse = %+v, want an external client and a queue ID", c)
			}
		}

		c, err := Parse(slices.Concat([]byte(receivedFields["Postfix"]), text), isInternal, notInJunk)
		if err != nil || c.IsFeedbackReport {
			return
		}
		if slices.Equal(c.QueueIDs, []string{"4Xk1ZW2cJh"}) && c.Client.String() != "198.51.100.7" {
			t.Errorf("Parse = %+v, want the client of the topmost field, 198.51.100.7", c)
		}
	})
}

// The sender of a report about a local user's mail is not treated as a spammer, whatever the report's format. A message
// that a user moves to Junk counts against its sender, whatever is attached.
func TestParseDistinguishesReportsFromSpam(t *testing.T) {
	const (
		// headerFormat starts a message from 198.51.100.7 to a local mailbox.
		headerFormat = "Received: from mail.reader.example (mail.reader.example [198.51.100.7])\n" +
			"\tby mx.ours.example (Postfix) with ESMTP id 4Xk1ZW2cJi\n" +
			"\tfor <%s@ours.example>; Wed, 23 Dec 2026 09:15:00 +0000\nFrom: joe@reader.example\n"
		// attachmentFormat attaches a message of a local user, with further header fields.
		attachmentFormat = "Content-Type: multipart/mixed; boundary=b\n\n--b\nContent-Type: message/rfc822\n\n" +
			"%sMessage-ID: <m1@pc.ours.example>\nFrom: anna@ours.example\n\nBuy\n--b--\n"
		anonymousARF = "Content-Type: multipart/report; report-type=feedback-report; boundary=b\n\n" +
			"--b\nContent-Type: message/feedback-report\n\nFeedback-Type: abuse\nUser-Agent: x\nVersion: 1\n\n" +
			"--b\nContent-Type: text/rfc822-headers\n\n" +
			"Message-ID: <m1@pc.ours.example>\nFrom: anna@ours.example\n\n--b--\n"
	)
	attachment := fmt.Sprintf(attachmentFormat, "")
	microsoftReport := fmt.Sprintf(attachmentFormat, "X-HmXmrOriginalRecipient: joe@reader.example\n")

	for _, tt := range []struct {
		name, to, body string
		junk           bool
		want           string
	}{
		{"anonymous ARF", "feedback", anonymousARF, notInJunk, "report m1@pc.ours.example"},
		{"Microsoft's older form", "feedback", microsoftReport, notInJunk, "report m1@pc.ours.example"},
		{"a reader, with the mail", "abuse", attachment, notInJunk, "report m1@pc.ours.example"},
		{"a reader, in words", "Abuse", "\nAnna sends spam\n", notInJunk, "no_complaint"},
		{"spam to a user", "joe", attachment, notInJunk, "about 198.51.100.7"},
		{"spam that looks like a report, in Junk", "joe", microsoftReport, inJunk, "about 198.51.100.7"},
		{"spam to the desk, in Junk", "abuse", "\nBuy\n", inJunk, "about 198.51.100.7"},
		{
			"spam addressed to the abuse mailbox",
			"joe",
			"Delivered-To: abuse@ours.example\n\nBuy\n",
			notInJunk,
			"about 198.51.100.7",
		},
	} {
		text := fmt.Sprintf(headerFormat, tt.to) + tt.body
		complaint, err := Parse([]byte(text), isInternal, tt.junk)

		var got string
		rejection, isRejected := errors.AsType[*RejectError](err)
		switch {
		case isRejected:
			got = string(rejection.Cause)
		case complaint.IsFeedbackReport:
			got = "report " + complaint.MessageID
		default:
			got = "about " + complaint.Client.String()
		}
		if got != tt.want {
			t.Errorf("%s: Parse yields %q, want %q", tt.name, got, tt.want)
		}
	}
}
