package maillog

import (
	"fmt"
	"testing"
)

func TestMissingPasswdFile(t *testing.T) {
	for _, tt := range []struct {
		user, path   string
		earlierLogin string
		isExcused    bool
	}{
		{user: "info", path: "/srv//users"},
		{user: "info", path: "/srv//users", earlierLogin: "cora"},
		{user: "info", path: "/srv/users."},
		{user: "info", path: "/srv/users-.txt"},
		{user: "info", path: "/srv/.passwd", earlierLogin: "cora@example.org"},
		{user: "info", path: "/home/info/passwd", earlierLogin: "cora"},
		{user: "info@", path: "/srv/users."},
		{user: "info@x", path: "/srv/users.x"},
		{user: "info@EXAMPLE.NET", path: "/srv/example.net/users", earlierLogin: "cora@example.org"},

		{user: "info", path: "/srv/users", isExcused: true},
		{user: "user", path: "/srv/users", isExcused: true},
		{user: "info", path: "/srv/.passwd", earlierLogin: "cora", isExcused: true},
		{user: "info@example.org", path: "/srv/users", isExcused: true},
		{user: "info@example.org", path: "/srv/example.org/users", earlierLogin: "cora@example.org", isExcused: true},
	} {
		for _, format := range []string{
			"dovecot: auth(%s,192.0.2.7,sasl:plain): passwd-file: missing passwd file: %s",
			"dovecot: auth: Error: passwd-file(%s,192.0.2.7): stat(%s) failed: No such file or directory",
		} {
			var lines []timedLine
			if tt.earlierLogin != "" {
				lines = append(lines, timedLine{0, fromHome(imapLine("Login", tt.earlierLogin, "c"))})
			}
			missing := fmt.Sprintf(format, tt.user, tt.path)
			lines = append(lines, timedLine{60, missing}, timedLine{62, saslFailureLine(7, "PLAIN", tt.user)})

			if got := heldOffences(lines) == ""; got != tt.isExcused {
				t.Errorf("%q after a login of %q: excused = %t, want %t", missing, tt.earlierLogin, got, tt.isExcused)
			}
		}
	}
}

// Dovecot logs the error of a passwd-file once a second, so it must excuse the other names in that file.
func TestUnreadablePasswdFileExcusesItsOtherNames(t *testing.T) {
	for _, tt := range []struct {
		user, path, other string
		isExcused         bool
	}{
		{"anna", "/srv/users", "ben", true},
		{"anna@example.org", "/srv/users", "ben@example.net", true},
		{"anna@example.org", "/srv/users.example.org", "ben@example.org", true},

		{"anna", "/srv/users.", "ben@example.org", false},
		{"anna", "/srv/users.", "", false},
		{"anna@example.org", "/srv/users.example.org", "ben@example.net", false},
		{"anna@example.org", "/home/anna/passwd", "ben@example.org", false},
		{"anna@private@example.org", "/srv/private/users", "ben@example.org", false},
	} {
		const format = "dovecot: auth: Error: passwd-file(%s,192.0.2.99): open(%s) failed: Permission denied"
		unreadable := fmt.Sprintf(format, tt.user, tt.path)
		lines := []timedLine{{0, unreadable}, {2, saslFailureLine(7, "PLAIN", tt.other)}}

		if got := heldOffences(lines) == ""; got != tt.isExcused {
			t.Errorf("%s after %q: excused = %t, want %t", tt.other, unreadable, got, tt.isExcused)
		}
	}
}
