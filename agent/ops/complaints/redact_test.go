package complaints

import (
	"fmt"
	"strings"
	"testing"
)

// The redacted header shows what the spammer wrote but not the recipient, however often the spam names the recipient.
func TestRedactedHeaderMasksRecipient(t *testing.T) {
	const spam = "Delivered-To: anna.muster+shop@ours.example\r\n" +
		"Received: from x (x [198.18.0.1])\r\n" +
		"\tby mx1.ours.example (Postfix) with ESMTP id 4Xk1ZW2cJh\r\n" +
		"\tfor <anna.muster@ours.example>; Thu, 24 Dec 2026 10:00:00 +0000\r\n" +
		"From: =?utf-8?q?Sh=C3=B6p?= <bounce-ANNA=ours.example@shop.example>\r\n" +
		"To: \"Änni Muster\" <anna.muster@ours.example>, joe@elsewhere.example\r\n" +
		"Subject: Dear Anna Muster,\r\n änni: your mailbox at mx2.ours.example is full\x1b[31m\r\n" +
		"Date: Thu, 24 Dec 2026 09:59:58 +0000\r\nMessage-ID: <anna@shop.example>\r\n\r\nBuy, Anna.\r\n"

	got := strings.Join(RedactedHeader([]byte(spam), []string{"ours.example"}), "\n")
	for _, secret := range []string{"anna", "muster", "änni", "ours", "buy", "mx1", "\x1b"} {
		if strings.Contains(strings.ToLower(got), secret) {
			t.Errorf("the output contains %q:\n%s", secret, got)
		}
	}
	for _, words := range []string{
		"From: Shöp <bounce-xxx=xxx@shop.example>",
		"Subject: Dear xxx xxx, xxx: your mailbox at mx2.xxx is full",
		"Date: Thu, 24 Dec 2026 09:59:58 +0000",
	} {
		if !strings.Contains(got, words) {
			t.Errorf("the output lacks %q:\n%s", words, got)
		}
	}

	got = strings.Join(RedactedHeader([]byte("Subject: "+strings.Repeat("x", 10_000)), nil), "\n")
	if got == "" || strings.Contains(got, "\n") || len(got) > 2*maxDisclosedValueLen {
		t.Errorf("a long subject yields %q, want one line of at most %d bytes", got, 2*maxDisclosedValueLen)
	}
}

// Neither a long nor a malformed recipient list leaks a name.
func TestRedactedHeaderHandlesLongOrMalformedRecipientList(t *testing.T) {
	var many strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&many, "somebody%d@ours.example, ", i)
	}

	for _, to := range []string{many.String() + "anna@ours.example", "joe@@x, anna@ours.example, ("} {
		spam := "To: " + to + "\r\nSubject: Dear Anna\r\n\r\n"
		got := strings.Join(RedactedHeader([]byte(spam), []string{"ours.example"}), "\n")
		if strings.Contains(strings.ToLower(got), "anna") {
			t.Errorf("RedactedHeader with the recipients %.40q = %q, want no name", to, got)
		}
	}
}
