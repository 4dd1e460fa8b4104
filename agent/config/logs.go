package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file validates the logs key, which lists the inputs from which the agent reads log lines:
//
//	logs:
//	  - /var/log/mail.log
//	  - {file: /var/log/exim4/*log, mta: exim}
//	  - {journal: "postfix@-.service"}
//	  - {docker: mailserver}
//	  - {syslog: "unixgram:/run/mxshield/log", users: [syslog]}
//
// Without the key, the agent finds the logs itself. With "logs: none", it reads none. No line may arrive through two
// inputs, because its offence would be counted twice.

// userNamePattern matches valid user and group names as defined by useradd(8), but also permits upper case.
var userNamePattern = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]{0,31}$`)

// containerNamePattern matches the container names that Docker and Podman accept.
var containerNamePattern = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}$`)

// checkLogs validates the items of the logs key, and adds them to c.cfg.Logs.
func (c *checker) checkLogs(items []rawLog) {
	c.cfg.Logs.None = c.doc.keysSetToNone["logs"]

	seen := map[string]bool{}
	for i, raw := range items {
		at := fmt.Sprintf("logs[%d]", i)
		input, ok := c.parseLog(at, raw)
		if !ok {
			continue
		}

		source := input.sourceKey()
		if seen[source] {
			c.errorf(at, "remove the duplicate; otherwise its lines would be counted twice", "duplicate log input")
			continue
		}
		seen[source] = true

		if raw.MTA != "" {
			input.MTA, ok = maillog.ParseMTA(raw.MTA)
			if !ok {
				c.errorf(at+".mta", "use "+maillog.MTAChoices(), "unknown mail server %.40q", raw.MTA)
			}
		}
		c.cfg.Logs.Inputs = append(c.cfg.Logs.Inputs, input)
	}

	c.checkOverlappingLogs()
}

// sourceKey returns a string that is equal for two inputs that read the same lines.
func (l *Log) sourceKey() string {
	return fmt.Sprint(l.File, "\x00", l.Journal, "\x00", l.Docker, "\x00", l.Network, l.Syslog, "\x00", l.Stdin)
}

// checkOverlappingLogs reports log files that also match a configured pattern and would therefore be read twice.
func (c *checker) checkOverlappingLogs() {
	patterns := slices.DeleteFunc(slices.Clone(c.cfg.Logs.Inputs), func(input Log) bool { return !isGlob(input.File) })
	for _, input := range c.cfg.Logs.Inputs {
		if isGlob(input.File) {
			continue
		}
		for _, pattern := range patterns {
			if matches, _ := filepath.Match(pattern.File, input.File); matches {
				c.errorf("logs", "remove one of the two entries; otherwise the lines would be counted twice",
					"%s is also matched by %s", input.File, pattern.File)
			}
		}
	}
}

// parseLog validates one log input, except for its mta key. at is the input's place, such as "logs[0]". ok is false if
// it has recorded an error.
func (c *checker) parseLog(at string, raw rawLog) (input Log, ok bool) {
	if countTrue(raw.File != "", raw.Journal != "", raw.Docker != "", raw.Syslog != "", raw.Stdin) != 1 {
		const hint = "use an entry such as {file: /var/log/mail.log}, {file: /var/log/exim4/*log}, {journal: mail}, " +
			`{journal: "postfix@-.service"}, {docker: mailserver}, {syslog: "unixgram:/run/mxshield/log"} ` +
			"or {stdin: true}"
		c.errorf(at, hint, "exactly one of file, journal, docker, syslog and stdin is required")
		return input, false
	}

	hasPermissions := raw.Users != nil || raw.Group != ""
	if hasPermissions && !strings.HasPrefix(raw.Syslog, "unixgram:") {
		c.errorf(at, "remove them, or use an entry such as {syslog: \"unixgram:/run/mxshield/log\", users: [syslog]}",
			"users and group apply only to a Unix syslog socket")
		return input, false
	}

	input = Log{Journal: raw.Journal, Docker: raw.Docker, Users: raw.Users, Group: raw.Group, Stdin: raw.Stdin}
	if strings.HasPrefix(raw.Journal, "-") {
		c.errorf(at+".journal",
			"use a unit name such as postfix@-.service, or \"mail\" for the units of all mail servers",
			"invalid unit name %q", raw.Journal)
		return input, false
	}
	if raw.Docker != "" && !containerNamePattern.MatchString(raw.Docker) {
		c.errorf(at+".docker", "use the name that `docker ps` shows, such as mailserver",
			"invalid container name %.120q", raw.Docker)
		return input, false
	}

	if raw.File != "" {
		input.File = filepath.Clean(raw.File)
		return input, c.checkFilePattern(at+".file", raw.File)
	}
	if raw.Syslog != "" {
		input.Network, input.Syslog = c.parseSyslogAddr(at+".syslog", raw.Syslog)
		areNamesValid := c.checkUserNames(at, append([]string{raw.Group}, raw.Users...))
		return input, input.Syslog != "" && areNamesValid
	}
	return input, true
}

// checkUserNames reports whether all user and group names are valid. It ignores empty names.
func (c *checker) checkUserNames(at string, names []string) (ok bool) {
	ok = true
	for _, name := range names {
		if name != "" && !userNamePattern.MatchString(name) {
			c.errorf(at, "use names from /etc/passwd and /etc/group", "invalid user or group name %.40q", name)
			ok = false
		}
	}
	return ok
}

func isGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

// checkFilePattern reports whether path is absolute and a valid pattern, and records an error if it is not.
func (c *checker) checkFilePattern(at, path string) bool {
	if !filepath.IsAbs(path) {
		c.errorf(at, "write logs: [/var/log/mail.log] for a file, or logs: [{journal: mail}] for the journal",
			"%q is not an absolute path", path)
		return false
	}
	if _, err := filepath.Match(path, ""); err != nil {
		c.errorf(at, "use *, ? and [a-z] as in the shell, and escape a literal one with \\",
			"invalid file pattern %q", path)
		return false
	}
	return true
}

// parseSyslogAddr splits "unixgram:/path" or "udp:127.0.0.1:5514" into the network and a normalized address. If the
// text is invalid, it records an error, and address is empty.
func (c *checker) parseSyslogAddr(at, text string) (network, address string) {
	network, address, _ = strings.Cut(text, ":")
	switch network {
	case "unixgram":
		return network, c.parseSyslogSocket(at, address)
	case "udp":
		return network, c.parseSyslogUDP(at, address)
	}
	c.errorf(at, "use an address such as unixgram:/run/mxshield/log", "%.120q must start with unixgram: or udp:", text)
	return "", ""
}

// parseSyslogSocket returns the cleaned path of a Unix socket, or records an error and returns "".
func (c *checker) parseSyslogSocket(at, address string) string {
	path := filepath.Clean(address)
	switch {
	case !filepath.IsAbs(path):
		c.errorf(at, "use an address such as unixgram:/run/mxshield/log", "%.120q is not an absolute path", address)
	case len(path) > maxSocketPathLength:
		c.errorf(at, socketPathHint, "the path is too long: %d bytes", len(address))
	case path == "/dev/log":
		c.errorf(at,
			"have the syslog daemon forward the mail log to unixgram:/run/mxshield/log; "+
				"see `mxshieldctl manual logs` for rsyslog and syslog-ng",
			"/dev/log belongs to the syslog daemon or journald")
	default:
		return path
	}
	return ""
}

// parseSyslogUDP returns a normalized loopback address and port, or records an error and returns "".
func (c *checker) parseSyslogUDP(at, address string) string {
	addrPort, err := netip.ParseAddrPort(address)
	if err != nil || addrPort.Port() == 0 || addrPort.Addr().Zone() != "" {
		c.errorf(at, "use an address such as udp:127.0.0.1:5514 or udp:[::1]:5514",
			"invalid IP address and port %.120q", address)
		return ""
	}
	if !addrPort.Addr().IsLoopback() {
		c.errorf(at,
			"use udp:127.0.0.1:5514 and have a local syslog daemon forward remote logs to it, "+
				"because syslog packets from the network can be spoofed",
			"%s is not a loopback address", addrPort.Addr())
		return ""
	}
	return addrPort.String()
}
