package complaints

import (
	"errors"
	"fmt"
	"mime/quotedprintable"
	"strings"
	"testing"
)

// outgoingSpam is a local user's message as its recipient got it.
const outgoingSpam = `Return-Path: <anna@ours.example>
Received: from mx.ours.example (mx.ours.example [203.0.113.5])
	by in.reader.example with ESMTPS id READER01; Wed, 23 Dec 2026 09:15:00 +0000
Received: from laptop (home.example [192.0.2.200])
	by mx.ours.example (Postfix) with ESMTPSA id OURS0001;
	Wed, 23 Dec 2026 10:12:00 +0100
From: anna@ours.example
Message-ID: <m1@pc.ours.example>

Buy
`

// aboutOutgoingSpam is what describeParse returns for a report about outgoingSpam: its queue IDs and its Message-ID.
const aboutOutgoingSpam = "report [READER01 OURS0001] m1@pc.ours.example"

// externalMessage returns the start of a message from 198.51.100.99 to a local mailbox.
func externalMessage(mailbox string) string {
	return "Received: from mail.reader.example (mail.reader.example [198.51.100.99])\n" +
		"\tby mx.ours.example (Postfix) with ESMTP id REPORT01\n\tfor <" +
		mailbox + "@ours.example>; Wed, 23 Dec 2026 12:00:00 +0000\n" +
		"From: joe@reader.example\nMessage-ID: <r1@reader.example>\n"
}

func prefixLines(prefix, text string) string {
	return prefix + strings.ReplaceAll(strings.TrimSuffix(text, "\n"), "\n", "\n"+prefix) + "\n"
}

// describeParse returns whom Parse holds responsible for text, or why it rejects the text.
func describeParse(text string, junk bool) string {
	c, err := Parse([]byte(text), isInternal, junk)
	var r *RejectError
	switch {
	case errors.As(err, &r):
		return string(r.Cause)
	case c.IsFeedbackReport:
		return fmt.Sprint("report ", c.QueueIDs, " ", c.MessageID)
	}
	return "about " + c.Client.String()
}

func TestParseAcceptsInlineReports(t *testing.T) {
	var encoded strings.Builder
	w := quotedprintable.NewWriter(&encoded)
	withNoBreakSpaces := strings.ReplaceAll(outgoingSpam, "\t", "\u00a0 ")
	fmt.Fprint(w, prefixLines("> ", withNoBreakSpaces))
	w.Close()
	header, _, _ := strings.Cut(outgoingSpam, "\n\n")

	for name, body := range map[string]string{
		"plain":            "\nPlease stop this.\n\n" + outgoingSpam,
		"after a label":    "\nHeaders:\n" + prefixLines("    ", outgoingSpam),
		"quoted":           "\nAnna wrote:\n" + prefixLines("> ", outgoingSpam),
		"quoted twice":     "\n" + prefixLines(">> ", outgoingSpam),
		"CRLF":             strings.ReplaceAll("\n"+prefixLines("> ", outgoingSpam), "\n", "\r\n"),
		"indentation lost": "\n" + strings.ReplaceAll(outgoingSpam, "\t", ""),
		"wrapped":          "\n" + strings.ReplaceAll(prefixLines("> ", outgoingSpam), " id ", "\nid "),
		"followed by text": "\n" + header + "\nRegards, Joe\n",
		"after a summary":  "\nFrom: Anna\nSubject: Buy\n\nMessage-ID: <m1@pc.ours.example>\n\n" + outgoingSpam,
		"quoted-printable": "Content-Transfer-Encoding: quoted-printable\n\n" + encoded.String(),
		"text and HTML": "Content-Type: multipart/alternative; boundary=b\n\n" +
			"--b\nContent-Type: text/plain\nContent-Transfer-Encoding: base64\n\n" +
			encodeBase64(outgoingSpam) + "--b\nContent-Type: text/html\n\n<p>x\n--b--\n",
		"ARF, no attachment": "Content-Type: multipart/report; boundary=b\n\n--b\n\n" + outgoingSpam +
			"--b\nContent-Type: message/feedback-report\n\nFeedback-Type: abuse\n\n--b--\n",
	} {
		for _, mailbox := range []string{"abuse", "postmaster"} {
			if got := describeParse(externalMessage(mailbox)+body, notInJunk); got != aboutOutgoingSpam {
				t.Errorf("%s, to %s: got %s, want %s", name, mailbox, got, aboutOutgoingSpam)
			}
		}
	}
}

func TestInlineReportDoesNotBlameWrongParty(t *testing.T) {
	const localUser = "Received: from laptop (home.example [192.0.2.200]) " +
		"by mx.ours.example (Postfix) with ESMTPSA id USER0001\nFrom: carl@ours.example\n"
	incoming := receivedFields["Postfix"] + messageTail
	otherSpam := strings.NewReplacer("m1", "m2", "0001", "0002").Replace(outgoingSpam)

	for _, tt := range []struct {
		name, text string
		junk       bool
		want       string
	}{
		{
			name: "a user forwards spam",
			text: localUser + "\n" + prefixLines("> ", incoming),
			want: "about 198.51.100.7",
		},
		{
			name: "a user forwards a report's text",
			text: localUser + "\n" + outgoingSpam,
			want: aboutOutgoingSpam,
		},
		{
			name: "a user forwards a report's header",
			text: localUser + "\n" + externalMessage("abuse") + "\nAnna sends spam\n",
			want: "no_complaint",
		},
		{
			name: "a user's message in Junk",
			text: localUser + "\n" + incoming,
			junk: true,
			want: "own_user",
		},
		{
			name: "only the report's text",
			text: "Hello,\n\n" + prefixLines("> ", outgoingSpam),
			want: aboutOutgoingSpam,
		},
		{
			name: "only the quoted header",
			text: prefixLines(">", outgoingSpam),
			want: aboutOutgoingSpam,
		},
		{
			name: "an outsider names a client",
			text: externalMessage("abuse") + "\n" + incoming,
			want: "report [4Xk1ZW2cJh] ",
		},
		{
			name: "spam with a header in its text",
			text: externalMessage("joe") + "\n" + incoming,
			want: "about 198.51.100.99",
		},
		{
			name: "spam that looks like a report, in Junk",
			text: externalMessage("abuse") + "\n" + outgoingSpam,
			junk: true,
			want: "about 198.51.100.99",
		},
		{
			name: "a report or spam",
			text: externalMessage("info") + "\n" + outgoingSpam,
			want: "no_complaint",
		},
		{
			name: "two messages",
			text: externalMessage("abuse") + "\n" + outgoingSpam + "\n" + otherSpam,
			want: "no_complaint",
		},
		{
			name: "a forged header in the spam's text",
			text: externalMessage("abuse") + "\n" + outgoingSpam + forgedReceived,
			want: "no_complaint",
		},
		{
			name: "a reply to this site's report",
			text: externalMessage("abuse") + "\n> From: Desk <abuse@ours.example>\n> Message-ID: <a1@ours.example>\n",
			want: "no_complaint",
		},
		{
			name: "a bounce",
			text: "Return-Path: <>\n" + externalMessage("abuse") + "\n" + outgoingSpam,
			want: "no_complaint",
		},
		{
			name: "an automatic reply",
			text: externalMessage("abuse") + "Auto-Submitted: auto-replied\n\n" + outgoingSpam,
			want: "no_complaint",
		},
		{
			name: "only the visible fields",
			text: externalMessage("abuse") + "\nFrom: anna@ours.example\nSubject: Buy\nReceived: yesterday\n",
			want: "no_complaint",
		},
	} {
		if got := describeParse(tt.text, tt.junk); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

// FuzzInlineReport checks that no text makes a report from outside count against its sender or any other client.
func FuzzInlineReport(f *testing.F) {
	f.Add(outgoingSpam)
	f.Add(prefixLines("> ", receivedFields["Exim"]+messageTail))
	f.Fuzz(func(t *testing.T, body string) {
		if got := describeParse(externalMessage("abuse")+"\n"+body, notInJunk); strings.HasPrefix(got, "about ") {
			t.Errorf("the report %q is a complaint %s, want it to count against no client", body, got)
		}
	})
}
