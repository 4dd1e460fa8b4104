package maillog

import (
	"fmt"
	"strings"
	"testing"
)

// These are errors of Dovecot 2.3 and 2.4. Those of the first three concern anna at 192.0.2.7.
const (
	sqlError    = "dovecot: auth-worker(anna@example.org,192.0.2.7)<95>: request [2]: Error: sql: " + queryFailed
	deniedError = "dovecot: auth(anna@example.org,192.0.2.7,sasl:plain): Error: passwd-file: " + openDenied
	absentInfo  = "dovecot: auth(anna@example.org,192.0.2.7,sasl:plain): passwd-file: missing passwd file: /srv/users"
	ldapError   = "dovecot: auth: Error: ldap(ldap://127.0.0.1:389): Can't connect to server: ldap://127.0.0.1"
	fileError   = "dovecot: auth: Error: passwd-file /srv/users:open(/srv/users) failed: No such file or directory"

	queryFailed = "Password query failed: no such table: users"
	openDenied  = "open(/srv/users) failed: Permission denied (euid=97(dovecot) egid=97(dovecot) missing +r perm)"
)

var (
	annaFails   = saslFailureLine(7, "PLAIN", "anna@example.org")
	benFails    = saslFailureLine(8, "PLAIN", "ben@example.org")
	otherLogsIn = strings.Replace(imapLine("Login", "cora", "c"), "192.0.2.7", "192.0.2.99", 1)
)

const (
	annaCounts = "auth_failure:anna@example.org@"
	benCounts  = "auth_failure:ben@example.org@"
)

func TestPassdbErrorExcusesFailedLogin(t *testing.T) {
	errors := []string{
		sqlError, deniedError, absentInfo, ldapError, fileError,
		"dovecot: auth-worker(95): Error: conn unix:auth-worker (pid=94,uid=97): auth-worker<2>: " +
			"sql(anna@example.org,192.0.2.7): " + queryFailed,
		"dovecot: auth: Error: sql(anna,192.0.2.7): " + queryFailed,
		"auth-worker: Error: sql(anna@example.org,192.0.2.7): " + queryFailed,
		"dovecot: auth: Error: passwd-file(anna@example.org,192.0.2.7): " + openDenied,
		"dovecot: auth: Error: ldap(anna@example.org,192.0.2.7): ldap_search(base=dc=x filter=(cn=anna)) failed: Busy",
		"dovecot: auth: Error: ldap(/etc/dovecot/ldap.conf): Can't connect to server: ldap://127.0.0.1",
		"dovecot: auth: Error: ldap(/etc/dovecot/ldap.conf): binding failed (dn cn=a,dc=x): Invalid credentials",
		"dovecot: auth-worker(95): pam(anna@example.org,192.0.2.7): pam_authenticate() failed: " +
			"Authentication service cannot retrieve authentication info",
		"dovecot: auth: Error: LDAP: Can't connect to server: ldap://127.0.0.1",
	}
	failures := []string{
		annaFails,
		saslFailureLine(7, "LOGIN", ""),
		"exim[7]: plain authenticator failed for (pc) [192.0.2.7]: 535 Incorrect authentication data " +
			"(set_id=anna@example.org)",
	}

	for _, failure := range failures {
		if heldOffences([]timedLine{{2, failure}}) == "" {
			t.Errorf("%q is no offence without an error", failure)
		}
		for _, err := range errors {
			runHeldCases(t, []heldCase{{err + "\n" + failure, "", []timedLine{{0, err}, {2, failure}}}})
		}
	}
}

func TestPassdbErrorInDovecotsOwnLog(t *testing.T) {
	for _, err := range []string{sqlError, deniedError, ldapError, fileError} {
		p := New(Options{HoldEvents: true})
		line := corpusRef.Format("Jan 02 15:04:05 ") + strings.TrimPrefix(err, "dovecot: ")
		p.Parse([]byte(line), corpusRef, new(Event))

		if e := wantEvent(t, p, timedLine{2, annaFails}.String(), Other); e.Fault != ServerFault {
			t.Errorf("after %q: Fault = %v, want ServerFault", line, e.Fault)
		}
	}
}

func TestPassdbExcuseEnds(t *testing.T) {
	nameless := saslFailureLine(7, "PLAIN", "")
	temporary := smtpdLine(7, "warning: CLIENT: SASL PLAIN authentication failed: Temporary authentication failure")
	imapError := strings.Replace(sqlError, "<95>", "<95><s>", 1)
	otherClient := strings.Replace(sqlError, "192.0.2.7", "192.0.2.99", 1)
	mismatch := passdbLine("sql", "ben@example.org", "")

	runHeldCases(t, []heldCase{
		{"SQL, another name", benCounts + "2", []timedLine{{0, sqlError}, {2, benFails}}},
		{"SQL, another client", annaCounts + "2", []timedLine{{0, otherClient}, {2, annaFails}}},
		{"SQL, another session", annaCounts + "2", []timedLine{{0, imapError}, {2, annaFails}}},
		{"SQL, a second failure", annaCounts + "4", []timedLine{{0, sqlError}, {2, annaFails}, {4, annaFails}}},
		{"SQL, too late", annaCounts + "31", []timedLine{{0, sqlError}, {31, annaFails}}},
		{"SQL, parallel logins", "", []timedLine{{0, sqlError}, {0, sqlError}, {2, annaFails}, {2, annaFails}}},
		{"SQL, two databases", "auth_failure@4", []timedLine{
			{0, sqlError}, {0, sqlError}, {2, nameless}, {4, nameless},
		}},
		{"SQL, reported as temporary", "auth_failure@4", []timedLine{{0, sqlError}, {2, temporary}, {4, nameless}}},

		{"LDAP, 30 seconds", benCounts + "30", []timedLine{{0, ldapError}, {29, annaFails}, {30, benFails}}},
		{"LDAP, the MTA's log lags", "", []timedLine{{0, ldapError}, {40, ldapError}, {2, annaFails}, {42, benFails}}},
		{"LDAP, repeated", "", []timedLine{{0, ldapError}, {20, ldapError}, {45, benFails}}},

		{"file, an hour later", "", []timedLine{{0, fileError}, {3600, benFails}}},
		{"file, IMAP", "", []timedLine{{0, fileError}, {60, imapLine(failedOnce, "ben", "s")}}},
		{"file, the same second", "", []timedLine{{0, deniedError}, {2, benFails}}},
		{"file, a login", benCounts + "70", []timedLine{{0, fileError}, {60, otherLogsIn}, {70, benFails}}},
		{"file, a mismatch", benCounts + "62", []timedLine{{0, fileError}, {60, mismatch}, {62, benFails}}},
		{"file, the MTA's log lags", "", []timedLine{{0, fileError}, {60, otherLogsIn}, {50, benFails}}},
		{"file, the clock is set back", benCounts + "700", []timedLine{
			{600, fileError}, {0, fileError}, {60, otherLogsIn}, {700, benFails},
		}},
		{"file, again", "", []timedLine{{0, fileError}, {60, otherLogsIn}, {600, fileError}, {602, benFails}}},
	})
}

func TestPassdbErrorWithSeveralDatabases(t *testing.T) {
	const nextWeek = 7 * 24 * 3600
	pam := pamLine("pam_unix", "failure", "anna@example.org")
	unknown := "dovecot: auth: passwd-file(anna@example.org,192.0.2.7): unknown user"
	mismatch := passdbLine("passwd-file", "anna@example.org", "")

	runHeldCases(t, []heldCase{
		{"PAM before SQL", "", []timedLine{{0, pam}, {2, sqlError}, {4, annaFails}}},
		{"PAM before LDAP", "", []timedLine{{0, pam}, {2, ldapError}, {4, annaFails}}},
		{"unknown after SQL", "", []timedLine{{0, sqlError}, {0, unknown}, {2, annaFails}}},
		{"unknown after LDAP", "", []timedLine{{0, ldapError}, {0, unknown}, {2, annaFails}}},
		{"mismatch before SQL", annaCounts + "2", []timedLine{{0, mismatch}, {0, sqlError}, {2, annaFails}}},
		{"mismatch after LDAP", annaCounts + "2", []timedLine{{0, ldapError}, {0, mismatch}, {2, annaFails}}},
		{"unknown after an absent file", annaCounts + "10", []timedLine{{0, absentInfo}, {0, unknown}, {2, annaFails}}},
		{"optional file", benCounts + "602", []timedLine{
			{0, fileError}, {0, otherLogsIn}, {600, fileError}, {602, benFails},
		}},
		{"brief error", "", []timedLine{
			{0, fileError}, {1, otherLogsIn}, {nextWeek, fileError}, {nextWeek + 2, benFails},
		}},
	})
}

func TestClientCannotFakePassdbOutage(t *testing.T) {
	lines := []string{
		"dovecot: auth: Error: ldap(/etc/dovecot/ldap.conf): Connection lost to LDAP server, reconnecting",
		"dovecot: auth: Error: sql(ben@example.org,192.0.2.7): User query failed: no such table: homes",
		"dovecot: auth: Error: policy(ben@example.org,192.0.2.7): Policy server HTTP error: Connection refused",
		"dovecot: auth: Error: passwd-file /srv/users:User cora exists more than once",
		"dovecot: auth: missing passwd file: /srv/example.net/users",
		"dovecot: imap(cora)<9><s>: Error: ldap(x): Can't connect to server: x",
	}

	// The path depends on the name.
	for user, path := range map[string]string{
		"x@Private":                            "/srv/private/users",
		"x":                                    "/srv//users",
		"x@":                                   "/srv//users",
		"x@private/y":                          "/srv/private/users",
		"x@" + strings.Repeat("a", 300):        "/srv/" + strings.Repeat("a", 300),
		"z@" + strings.Repeat("a", 60) + "...": "/srv/" + strings.Repeat("a", 300),
	} {
		const format = "dovecot: auth: Error: passwd-file(%s,192.0.2.7): stat(%s) failed: Permission denied"
		lines = append(lines, fmt.Sprintf(format, user, path))
	}

	// The name imitates an error.
	for _, user := range []string{
		"x): Can't connect to server: ",
		"x,192.0.2.9): Can't connect to server: ",
		"x): Error: ldap(x): Can't connect to server: ",
		"x): Error: passwd-file /x:open(/x) failed: ",
		"ben@example.org,192.0.2.7): Error: sql: Password query failed: ",
	} {
		lines = append(lines,
			fmt.Sprintf("dovecot: auth: Error: ldap(%s,192.0.2.7): ldap_search(base=x) failed: Bad filter", user),
			fmt.Sprintf("dovecot: auth(%s,192.0.2.7,sasl:plain)<s>: Error: sql: %s", user, queryFailed))
	}

	for _, line := range lines {
		runHeldCases(t, []heldCase{{line, benCounts + "2", []timedLine{{0, line}, {2, benFails}}}})
	}
}

func TestErrorExcusesOnlyUncheckedPassword(t *testing.T) {
	const prefix = "dovecot: auth(anna,192.0.2.7,sasl:plain): Error: "
	const excused, counted = "", "auth_failure:anna@2"
	for line, want := range map[string]string{
		prefix + "sql: Not connected to database":                              excused,
		prefix + "lua: backend is down":                                        excused,
		prefix + "imap: Disconnected from server":                              excused,
		prefix + "imap: Authentication failed: [AUTHENTICATIONFAILED] Invalid": counted,
		prefix + "oauth2: oauth2 failed: Password grant failed: Invalid user":  counted,
		prefix + "policy: Policy server HTTP error: Connection refused":        counted,

		// Dovecot 2.4 logs the name of a database instead of its driver.
		prefix + "old: Authentication failed: [AUTHENTICATIONFAILED] Authentication failed.":   counted,
		prefix + "old: Authentication failed: [UNAVAILABLE] Temporary authentication failure.": excused,
		prefix + "sso: oauth2 failed: Password grant failed: invalid_grant":                    counted,

		prefix + "pam: pam_authenticate() failed: Authentication failure (/etc/pam.d/dovecot missing?)": counted,

		"dovecot: auth-worker(ben,192.0.2.8)<9>: request [1]: Error: sql: Not connected to database": excused,
		"dovecot: auth: Error: mysql(db2): Connect failed to database (mail): Connection refused":    counted,
	} {
		runHeldCases(t, []heldCase{{line, want, []timedLine{{0, line}, {2, saslFailureLine(7, "PLAIN", "anna")}}}})
	}
}

func TestBrokenSecondPassdbExcusesBoundedGuesses(t *testing.T) {
	const attempts = 300

	for _, err := range []string{sqlError, ldapError} {
		for _, tt := range []struct {
			name        string
			logsInAfter func(attempt int) bool
			want        int
		}{
			{"no login succeeds", func(int) bool { return false }, 0},
			{"logins succeed", func(i int) bool { return i%20 == 0 }, attempts - 1 - maxExcusedBesideLogins},
			{"a login succeeds near the end", func(i int) bool { return i == attempts-50 }, 0},
		} {
			lines := []timedLine{{0, otherLogsIn}}
			for i := range attempts {
				start := 60 * (i + 1)
				lines = append(lines, timedLine{start, err}, timedLine{start + 2, annaFails})
				if tt.logsInAfter(i) {
					lines = append(lines, timedLine{start + 30, otherLogsIn})
				}
			}

			if got := len(strings.Fields(heldOffences(lines))); got != tt.want {
				t.Errorf("%s beside %q: %d failures count, want %d", tt.name, err, got, tt.want)
			}
		}
	}
}

func TestEarlierOutageDoesNotLimitExcuse(t *testing.T) {
	const attempts = 300
	annaLogsIn := imapLine("Login", "anna@example.org", "a")

	for _, tt := range []struct {
		name  string
		login string
		pause int
		want  int
	}{
		{"the client logs in between two outages", annaLogsIn, 3600, 0},
		{"a bot pauses", otherLogsIn, 3600, attempts - maxExcusedBesideLogins},
		{"a bot logs in between its guesses", annaLogsIn, 60, attempts - maxExcusedBesideLogins},
	} {
		lines := []timedLine{{0, sqlError}, {2, annaFails}, {40, tt.login}}
		for i := range attempts {
			start := tt.pause + 60*i
			lines = append(lines, timedLine{start, sqlError}, timedLine{start + 2, annaFails})
		}

		if got := len(strings.Fields(heldOffences(lines))); got != tt.want {
			t.Errorf("%s: %d failures count, want %d", tt.name, got, tt.want)
		}
	}
}
