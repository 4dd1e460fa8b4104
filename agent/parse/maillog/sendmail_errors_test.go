package maillog

import (
	"strings"
	"testing"
)

// The texts are those that Sendmail 8.17 logs for such entries.
func TestSendmailErrorEntryCountsByItsCode(t *testing.T) {
	const (
		named   = "unknown_recipient a"
		unnamed = "unknown_recipient"
		ignored = "other"
	)
	for _, tt := range []struct{ table, line, want string }{
		{"@example.org error:5.7.0:550 Address invalid", "<a@example.org>... Address invalid", named},
		{"@example.org ERROR:nouser Nobody (at all) lives here", "<a@example.org>... Nobody lives here", named},
		{`@example.org error:5.1.1:"550 Quoted, yes"`, "<a@example.org>... Quoted, yes", named},
		{"@example.org error:550 Code only", "<a@example.org>... Code only", named},
		{"@example.org error:5.1.1:550 No %1 here", "<a@example.org>... No a here", named},
		{"@example.org error:5.1.1:554 Gone away, for good.", "Gone away,for good.", unnamed},
		{"@example.org error:nouser 551 Gone", "Gone", unnamed},
		{"@example.org error:nouser 554 No %1 here", "No a here", unnamed},

		// These entries defer, or are about a mailbox that exists.
		{"@example.org error:4.2.1:450 User unknown", "<a@example.org>... User unknown", ignored},
		{"@example.org error:unavailable 450 No such user", "<a@alias.example>... No such user", ignored},
		{"@example.org error:tempfail No such user", "<a@example.org>... No such user", ignored},
		{"@example.org error:4.3.0:451 No such user", "No such user", ignored},
		{"a@example.org error:5.2.2:552 No room", "No room", ignored},
		{"a@example.org error:nouser 550 Mailbox full", "<a@example.org>... Mailbox full", ignored},

		// One text has two codes.
		{"b@example.org error:4.2.1:450 User unknown", "<a@example.org>... User unknown", named},
		{"b@example.org error:4.2.1:450 Closed\n@example.org error:nouser Closed", "<a@example.org>... Closed", named},
		{"A@example.org error:4.2.1:450 Closed\n@example.org error:nouser Closed", "<a+x@Example.org>... Closed", ignored},
		{"a@example.org error:4.2.1:451 Closed\n@example.org error:nouser 554 Closed", "Closed", ignored},

		// These entries have no text.
		{"@example.org error:nouser", "<a@example.org>... >a<@example.org.", named},
		{"@example.org error:550", "<a@example.org>... >a<@example.org.", named},
		{"@example.org error:5.1.1:550", "<a@example.org>... 550", named},
		{"", "<a@example.org>... >a<@example.org.", named},
		{"@example.org error:tempfail", "<a@example.org>... >a<@example.org.", ignored},
		{"@example.org error:450", "<a@example.org>... >a<@example.org.", ignored},
		{"@example.org error:4.2.1:", "<a@example.org>... >a<@example.org.", ignored},
		{"@example.org error:4.2.1:450", "<a@example.org>... 450", ignored},
		{"b@example.org error:tempfail\n@example.org error:nouser", "<a@example.org>... >a<@example.org.", named},
		{"a@example.org error:tempfail\n@example.org error:nouser", "<a@example.org>... >a<@example.org.", ignored},

		// A client imitates an entry without a text.
		{"@example.org error:4.2.1:450 Moving %1", `<"a>... >b"@example.org>... Movinga>... >b`, ignored},
		{"@example.org error:450 To %1\n@b.example error:nouser", `<"a>... !"@example.org>... Toa>... !`, ignored},

		// The table does not have the text.
		{"@example.org error:nouser Gone", "<a@example.org>... No such user", named},
		{"@example.org error:nouser Gone", "<a@example.org>... Hostname required", ignored},
		{"@example.org error:nouser Gone", "Gone", ignored},
		{"@example.org error:nouser 554 Gone", "Milter add: header: Subject: Gone", ignored},
		{"@example.org error:nouser 554 %1", "Too many recipients", ignored},
	} {
		var options Options
		for entry := range strings.SplitSeq(tt.table, "\n") {
			key, value, _ := strings.Cut(entry, " ")
			options.Server.SendmailErrors.Add(key, value)
		}

		events := releasedEvents(t, options, sendmailHeader, tt.line, sendmailFrom(0, "[192.0.2.7]"))
		if got := describeRecipients(events); got != tt.want {
			t.Errorf("with the table %q, %q yields %q, want %q", tt.table, tt.line, got, tt.want)
		}
	}
}

// The scorer counts a name once, but each event without a name.
func TestSendmailErrorWithoutRecipientHasANameUnlessCatchAll(t *testing.T) {
	for key, wantName := range map[string]bool{"a@example.org": true, "@example.org": false} {
		var options Options
		options.Server.SendmailErrors.Add(key, "error:5.1.6:551 User has left")

		events := releasedEvents(t, options, sendmailHeader, "User has left", sendmailFrom(0, "[192.0.2.7]"))
		if e := events[0]; e.Kind != UnknownRecipient || (e.User != noName) != wantName {
			t.Errorf("%s: got %s with the name %x, want an unknown recipient; with a name: %t", key, e.Kind, e.User, wantName)
		}
	}
}
