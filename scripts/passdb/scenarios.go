//go:build linux

package main

import (
	"embed"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/txtar"
)

// scenarioNames lists the scenarios. A name consists of Dovecot's password databases, in the order of the lookups.
var scenarioNames = []string{
	"file-unreadable", "file-missing", "file-deleted", "domain-directory", "domain-suffix", "domain-prefix",
	"passwd", "shadow", "pam-no-service", "pam-bad-include", "pam-ldap", "static",
	"mysql", "pgsql", "sqlite", "ldap-lookup", "ldap-bind", "lua", "dict", "checkpassword", "imap", "oauth2",

	"file-unreadable+working", "working+file-unreadable",
	"file-missing+working", "working+file-missing",
	"pam-no-service+working", "working+pam-no-service",
	"pam-bad-include+working", "working+pam-bad-include",
	"pam-ldap+working", "working+pam-ldap",
	"mysql+working", "working+mysql",
	"sqlite+working", "working+sqlite",
	"ldap-bind+working", "working+ldap-bind",
}

//go:embed databases
var databaseFiles embed.FS

// A database maps the names of the files in its archive to their text.
type database map[string]string

// A scenario is a site with one or two password databases. At most one of them can be broken.
type scenario struct {
	name      string
	databases []database
}

// loadScenarios returns the scenarios whose names match a pattern.
func loadScenarios(pattern *regexp.Regexp) ([]scenario, error) {
	var scenarios []scenario
	for _, name := range scenarioNames {
		if !pattern.MatchString(name) {
			continue
		}

		s := scenario{name: name}
		for part := range strings.SplitSeq(name, "+") {
			text, err := databaseFiles.ReadFile("databases/" + part + ".txtar")
			if err != nil {
				return nil, err
			}
			db := database{}
			for _, file := range txtar.Parse(text).Files {
				db[file.Name] = string(file.Data)
			}
			s.databases = append(s.databases, db)
		}
		scenarios = append(scenarios, s)
	}

	if len(scenarios) == 0 {
		return nil, fmt.Errorf("no scenario matches %q; the names are %s", pattern, strings.Join(scenarioNames, ", "))
	}
	return scenarios, nil
}

// supports reports whether a release has the drivers of all databases.
func (s scenario) supports(r release) bool {
	return !slices.ContainsFunc(s.databases, func(db database) bool { return db[r.version] == "" })
}

// text joins the files with the given name from the archives of all databases.
func (s scenario) text(file string) string {
	var b strings.Builder
	for _, db := range s.databases {
		b.WriteString(db[file])
	}
	return b.String()
}

// A role is what a client does. It logs in once with each of its names.
type role struct {
	name     string
	names    string // a format, to which the numbers from 1 to namesPerClient are applied
	password string
}

const (
	namesPerClient = 10

	rightPassword = "secret"
	wrongPassword = "123456"
	// passwordHash is the result of `openssl passwd -5 -salt 'rounds=1000$mxshield' secret`.
	passwordHash = "$5$rounds=1000$mxshield$3lu3SIPEKUBYKL3nlgHABRSEhSV4xP5JlWoXItoes5C"
)

var (
	// A user has an account in the database that breaks, and the staff in the one that keeps working.
	user     = role{"user", "desk%d@example.org", rightPassword}
	bareUser = role{"user-without-domain", "desk%d", rightPassword}
	staff    = role{"user-of-working-database", "staff%d@example.org", rightPassword}

	userGuesser   = role{"wrong-password", user.names, wrongPassword}
	staffGuesser  = role{"wrong-password-of-working-database", staff.names, wrongPassword}
	unknownUser   = role{"unknown-user", "guess%d@example.org", wrongPassword}
	unknownDomain = role{"unknown-domain", "guess%d@example.net", wrongPassword}

	// nslcd hangs up on a long password, so that pam_ldap logs the same error as in an outage.
	longPassword = role{"long-password", user.names, strings.Repeat("x", 300)}

	// These bots choose names that affect the path of a passwd-file.
	pathGuessers = []role{
		{"no-domain", "guess%d", wrongPassword},
		{"empty-domain", "guess%d@", wrongPassword},
		{"one-letter-domain", "guess%d@s", wrongPassword},
		{"upper-case-domain", "Guess%d@EXAMPLE.NET", wrongPassword},
		{"two-domains", "guess%d@example.net@example.com", wrongPassword},
		{"dot-domain", "guess%d@.", wrongPassword},
		{"long-domain", "guess%d@" + strings.Repeat("x", 242), wrongPassword},
	}
)

// loginNames returns the names with which a client of the role logs in.
func (r role) loginNames() []string {
	var names []string
	for i := range namesPerClient {
		names = append(names, fmt.Sprintf(r.names, i+1))
	}
	return names
}

// accounts returns the names in the database that breaks.
func (s scenario) accounts() []string {
	if s.hasFixedFile() {
		return slices.Concat(user.loginNames(), bareUser.loginNames())
	}
	return user.loginNames()
}

func (s scenario) hasFixedFile() bool { return strings.HasPrefix(s.name, "file-") }

// rounds returns the roles of the clients. Those of a round run at once, and the rounds follow each other.
func (s scenario) rounds(isDown bool) [][]role {
	if len(s.databases) > 1 {
		if !isDown {
			return [][]role{{user}}
		}
		return [][]role{{user, staff}, {user, staffGuesser, unknownUser}}
	}

	roles := []role{user, userGuesser, unknownUser, unknownDomain}
	switch {
	case s.hasFixedFile():
		roles = append(roles, bareUser)
	case strings.HasPrefix(s.name, "domain-") && !isDown:
		roles = append(roles, pathGuessers...)
	case s.name == "pam-ldap" && !isDown:
		roles = append(roles, longPassword)
	}
	return [][]role{roles}
}
