package replay

import (
	"compress/gzip"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/mxshield/mxshield/agent/config"
)

// The logs in testdata/passdb come from real Dovecot and Postfix. `make passdb-logs` records them, and
// `go doc ./scripts/passdb` describes their format.
//
// No user may be blocked, and every bot must be if a database has judged its logins. A case has a name such as
//
//	sqlite+working 2.4/default/down smtp unknown-user
//
// which consists of the databases in their order, the release, auth_verbose, the state, the protocol and the role. In
// the state "down", the log begins while the database is up. In "down-at-start", it begins with the outage.

// A passdbException matches the cases in which the log does not tell a user from a bot.
type passdbException struct{ reason, pattern string }

// excusedBots lists the bots that need not be blocked, because the users of the broken database write the same lines.
var excusedBots = []passdbException{
	{
		"The working database does not know the name, and the other one has logged an error.",
		`^(working\+)?(file-unreadable|mysql|sqlite|ldap-bind)(\+working)? .* unknown-user$`,
	},
	{
		"The same holds for PAM, unless it has been broken since before the first login.",
		`^(pam-bad-include\+working \S+/down|working\+pam-bad-include \S+|` +
			`\S*pam-ldap\S* \S+/verbose/down\S*) .* unknown-user$`,
	},
	{
		"Without auth_verbose, only a login despite its own error shows that the working database has an account.",
		`^(working\+(file-unreadable|mysql|sqlite|ldap-bind|pam-bad-include) 2..|` +
			`(file-unreadable|ldap-bind)\+working 2..|mysql\+working 2.4)/default/.* wrong-password-of-working-database$`,
	},
	{
		"Without auth_verbose, a login despite the error of a database that has worked may also come from the cache.",
		`^(mysql|sqlite)\+working 2../default/down \S+ wrong-password-of-working-database$`,
	},
	{
		"Dovecot reports a temporary failure, and no error names the client.",
		`^\S*file-missing\S* (\S+ imap unknown-user|2../default/\S+ imap wrong-password-of-working-database)$`,
	},
	{
		"The bot has provoked an error, and its password was not checked.",
		`^pam-ldap 2../verbose/up .* long-password$`,
	},
}

// blockedUsers lists the users that may be blocked, because bots write the same lines on a site without an outage.
var blockedUsers = []passdbException{
	{
		"PAM's default service rejects the password.",
		`^\S*pam-no-service\S* \S+/down`,
	},
	{
		"Without auth_verbose, only pam_ldap logs an error. It names no client, and a long password provokes it.",
		`^\S*pam-ldap\S* 2../default/down`,
	},
	{
		"A domain's file is missing. Only Dovecot 2.4 with auth_verbose logs the client, and the domain needs a login.",
		`^domain-prefix (2../default/down|2.3/verbose/down|2.4/verbose/down-at-start)`,
	},
	{
		"A missing passwd-file beside a working database is taken to be optional.",
		`^(file-missing\+working|working\+file-missing) \S+/down\S* smtp user$`,
	},
	{
		"A PAM that has been broken since before the first login is taken to have no users.",
		`^(pam-bad-include\+working|working\+pam-bad-include) \S+/down-at-start \S+ user$`,
	},
}

// A passdbClient is a client in a recording.
type passdbClient struct {
	addr           netip.Addr
	protocol, role string
}

// A passdbLog is a recording of one state of the databases.
type passdbLog struct {
	clients []passdbClient
	lines   []string
}

// readPassdbLogs returns the recordings of a scenario by their names, such as "2.4/default/down".
func readPassdbLogs(t *testing.T, path string) map[string]passdbLog {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	reader, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(reader)
	if err != nil {
		t.Fatal(err)
	}

	logs := map[string]passdbLog{}
	for _, part := range txtar.Parse(text).Files {
		var log passdbLog
		for line := range strings.SplitSeq(strings.TrimSpace(string(part.Data)), "\n") {
			heading, isHeading := strings.CutPrefix(line, "# ")
			if !isHeading {
				log.lines = append(log.lines, line)
				continue
			}
			fields := strings.Fields(heading)
			log.clients = append(log.clients, passdbClient{netip.MustParseAddr(fields[0]), fields[1], fields[2]})
		}
		logs[part.Name] = log
	}
	return logs
}

func TestRecordedPassdbLogs(t *testing.T) {
	paths, _ := filepath.Glob("testdata/passdb/*.txtar.gz")
	if len(paths) == 0 {
		t.Fatal("found no logs in testdata/passdb")
	}

	for _, path := range paths {
		scenario := strings.TrimSuffix(filepath.Base(path), ".txtar.gz")
		t.Run(scenario, func(t *testing.T) {
			logs := readPassdbLogs(t, path)
			for name, log := range logs {
				run, isDown := strings.CutSuffix(name, "/down")
				if !isDown {
					checkPassdbLog(t, scenario, name, log)
					continue
				}

				checkPassdbLog(t, scenario, name+"-at-start", log)
				log.lines = slices.Concat(logs[run+"/up"].lines, log.lines)
				checkPassdbLog(t, scenario, name, log)
			}
		})
	}
}

// checkPassdbLog replays a log, and checks which of its clients are blocked.
func checkPassdbLog(t *testing.T, scenario, name string, log passdbLog) {
	t.Helper()
	r, _ := replayText(t, config.Default(), log.lines)
	hasWorkingDatabase := strings.HasSuffix(name, "/up") || strings.Contains(scenario, "working")

	for _, client := range log.clients {
		caseName := strings.Join([]string{scenario, name, client.protocol, client.role}, " ")
		isUser := strings.HasPrefix(client.role, "user")
		isBlocked := slices.ContainsFunc(r.blocks, func(b *simulatedBlock) bool {
			return b.Prefix.Contains(client.addr)
		})

		switch {
		case isUser && isBlocked && !matchesException(blockedUsers, caseName):
			t.Errorf("%s: the user is blocked", caseName)
		case !isUser && !isBlocked && hasWorkingDatabase && !matchesException(excusedBots, caseName):
			t.Errorf("%s: the bot is not blocked", caseName)
		}
	}
}

func matchesException(exceptions []passdbException, caseName string) bool {
	return slices.ContainsFunc(exceptions, func(e passdbException) bool {
		return regexp.MustCompile(e.pattern).MatchString(caseName)
	})
}
