// Package dnsbltest tests the rule for DNSBL rejections on every mail server and with every setting:
//
// An unknown client that the mail server rejects permanently in two sessions, and whose listing the agent's own query
// confirms, is blocked for three days, with a trial every three hours.
//
// The agent has the daemon's wiring, and gets only a config, log lines, Postfix's settings and DNS answers. The clock
// is simulated. The log lines in testdata were recorded from the servers of scripts/lab.
package dnsbltest

import (
	"fmt"
	"slices"
	"time"
)

// A server is a mail server, and the way in which it applies a DNSBL.
type server struct {
	name       string
	files      []string // names in testdata; the sections of a later file replace those of an earlier one
	timeLayout string

	filterText string // reply of a policy server or milter; empty if the MTA queries the DNSBL itself
	hidesCause bool   // filterText mentions no DNSBL

	rejectsOnce   bool // it logs one rejection for a session, and not one for each recipient
	decidesAtOnce bool // it decides before it knows the sender address, so bounces are like other mail
	onlyIPv4      bool // it does not query the DNSBL about IPv6 clients
}

// isPostfix reports whether the MTA is Postfix. Only its default log shows the end of a session and a login's port.
func (s server) isPostfix() bool { return s.files[0] == "postfix" }

var servers = []server{
	{name: "Postfix", files: []string{"postfix"}, timeLayout: time.Stamp},
	{name: "postscreen", files: []string{"postfix", "postscreen"}, timeLayout: time.Stamp, decidesAtOnce: true},
	{name: "Exim", files: []string{"exim"}, timeLayout: time.DateTime},
	{
		name:          "Sendmail",
		files:         []string{"sendmail"},
		timeLayout:    "2006-01-02T15:04:05.000000-07:00",
		rejectsOnce:   true,
		decidesAtOnce: true,
		onlyIPv4:      true,
	},
	{
		name:       "policy server",
		files:      []string{"postfix", "policy"},
		timeLayout: time.Stamp,
		filterText: "Your address is on a DNSBL",
	},
	{
		name:       "policy server, other text",
		files:      []string{"postfix", "policy"},
		timeLayout: time.Stamp,
		filterText: "Please contact your provider",
		hidesCause: true,
	},
	{
		name:        "milter",
		files:       []string{"postfix", "milter"},
		timeLayout:  time.Stamp,
		filterText:  "Your address is listed at zen.spamhaus.org",
		rejectsOnce: true,
	},
	{
		name:        "milter, other text",
		files:       []string{"postfix", "milter"},
		timeLayout:  time.Stamp,
		filterText:  "Please contact your provider",
		hidesCause:  true,
		rejectsOnce: true,
	},
}

const (
	publicZone = "zen.spamhaus.org"
	accessKey  = "abcdefgh0123456789abcdefgh"
	keyedZone  = accessKey + ".zen.dq.spamhaus.net"
)

// A setting is a config of the agent, and the zone that the mail server queries. No other zone exists.
type setting struct {
	name     string
	zone     string
	config   string // KEYFILE stands for a file with accessKey
	hasLists bool
}

var settings = []setting{
	{name: "empty", zone: publicZone},
	{name: "dns.lists", zone: publicZone, config: "dns: {lists: [{zone: zen.spamhaus.org}]}", hasLists: true},
	{name: "keyed, empty", zone: keyedZone},
	{
		name:     "keyed, dns.lists",
		zone:     keyedZone,
		config:   "dns: {lists: [{zone: zen.dq.spamhaus.net, key_file: 'KEYFILE'}]}",
		hasLists: true,
	},
	{name: "dns.own", zone: publicZone, config: "dns: {own: [192.0.2.25]}"},
}

// These are return codes of Spamhaus ZEN. The PBL has no points, and each of the others has 50 to 99.
const (
	sbl = "127.0.0.2"
	css = "127.0.0.3"
	xbl = "127.0.0.4"
	pbl = "127.0.0.11"
)

// A setup describes a mail host.
type setup struct {
	server   server
	setting  setting
	hasUsers bool // users log in on port 587
	defers   bool // the server defers listed clients instead of rejecting them
}

func (s setup) String() string {
	return fmt.Sprintf("%s/%s/users=%t", s.server.name, s.setting.name, s.hasUsers)
}

// These are the only reasons for which a setup may depart from the rule.
const (
	needsLists  = "the lists of a policy server or milter are unknown without dns.lists"
	needsPoints = "a rejection that mentions no DNSBL counts only with 50 points, and the PBL has none"
	needsPort   = "a pure PBL listing is exempt, because the log does not show that the logins are not on port 25"
)

// exception returns why the rule does not apply to a client with the given return codes, or "" if it does.
func (s setup) exception(codes []string) string {
	isOnlyOnPBL := slices.Equal(codes, []string{pbl})
	switch {
	case s.server.filterText != "" && !s.setting.hasLists:
		return needsLists
	case isOnlyOnPBL && s.server.hidesCause:
		return needsPoints
	case isOnlyOnPBL && s.hasUsers && !s.server.isPostfix():
		return needsPort
	}
	return ""
}
