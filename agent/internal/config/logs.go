package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// userNamePattern matches valid user and group names as defined by useradd(8), but also permits upper case.
var userNamePattern = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]{0,31}$`)

// containerNamePattern matches the container names that Docker and Podman accept.
var containerNamePattern = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}$`)

// checkLogs validates the logs key, which lists the log inputs.
func (c *checker) checkLogs(f *rawConfig) {
	c.cfg.NoLogs = c.doc.keysSetToNone["logs"]
	seen := map[string]bool{}
	for i := range f.Logs {
		at := fmt.Sprintf("$.logs[%d]", i)
		l, ok := c.parseLog(at, &f.Logs[i])
		if !ok {
			continue
		}
		if seen[l.sourceKey()] {
			c.errorf(at, "lines would count twice", "the same input stands there twice")
			continue
		}
		seen[l.sourceKey()] = true
		if mta := f.Logs[i].MTA; mta != "" {
			if l.MTA, ok = maillog.ParseMTA(mta); !ok {
				c.errorf(at+".mta", maillog.MTAChoices(), "%.40q is unknown", mta)
			}
		}
		c.cfg.Logs = append(c.cfg.Logs, l)
	}
	c.checkOverlappingLogs()
}

// sourceKey returns a string that is equal for two inputs that read the same lines.
func (l *Log) sourceKey() string {
	return fmt.Sprint(l.File, "\x00", l.Journal, "\x00", l.Docker, "\x00", l.Network, l.Syslog, "\x00", l.Stdin)
}

// checkOverlappingLogs reports log files that also match a configured pattern and would therefore be read twice.
func (c *checker) checkOverlappingLogs() {
	for i, l := range c.cfg.Logs {
		for j, o := range c.cfg.Logs {
			if i == j || l.File == "" || !isGlob(o.File) || isGlob(l.File) {
				continue
			}
			if ok, _ := filepath.Match(o.File, l.File); ok {
				c.errorf("$.logs", "lines would count twice: take one out", "%s is matched by %s too", l.File, o.File)
			}
		}
	}
}

// parseLog validates one log input, except for its mta key.
func (c *checker) parseLog(at string, l *rawLog) (out Log, ok bool) {
	set := 0
	for _, is := range []bool{l.File != "", l.Journal != "", l.Docker != "", l.Syslog != "", l.Stdin} {
		if is {
			set++
		}
	}
	if set != 1 {
		c.errorf(at, "for example {file: /var/log/mail.log}, {file: /var/log/exim4/*log}, {journal: mail}, {journal: \"postfix@-.service\"}, {docker: mailserver}, {syslog: \"unixgram:/run/mxshield/log\"} or {stdin: true}", "needs one of file, journal, docker, syslog, stdin")
		return out, false
	}
	if (l.Users != nil || l.Group != "") && !strings.HasPrefix(l.Syslog, "unixgram:") {
		c.errorf(at, "for example {syslog: \"unixgram:/run/mxshield/log\", users: [syslog]}", "users and group are about a unix syslog socket")
		return out, false
	}
	out = Log{Journal: l.Journal, Docker: l.Docker, Users: l.Users, Group: l.Group, Stdin: l.Stdin}
	switch {
	case l.File != "":
		out.File = filepath.Clean(l.File)
		return out, c.checkFilePattern(at, l.File)
	case strings.HasPrefix(l.Journal, "-"):
		c.errorf(at+".journal", "mail for the units of all mail servers, or a unit name such as postfix@-.service", "%q is no unit name", l.Journal)
		return out, false
	case l.Docker != "" && !containerNamePattern.MatchString(l.Docker):
		c.errorf(at+".docker", "a name as `docker ps` shows it, such as mailserver", "%.120q is no name of a container", l.Docker)
		return out, false
	case l.Syslog != "":
		out.Network, out.Syslog, ok = c.parseSyslogAddr(at, l.Syslog)
		return out, c.checkUserNames(at, append([]string{l.Group}, l.Users...)) && ok
	}
	return out, true
}

// checkUserNames reports whether all user and group names are valid. It ignores empty names.
func (c *checker) checkUserNames(at string, names []string) (ok bool) {
	ok = true
	for _, u := range names {
		if u != "" && !userNamePattern.MatchString(u) {
			c.errorf(at, "names as they stand in /etc/passwd and /etc/group", "%.40q is no name of a user or group", u)
			ok = false
		}
	}
	return ok
}

func isGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

func (c *checker) checkFilePattern(at, path string) bool {
	if !filepath.IsAbs(path) {
		c.errorf(at+".file", "write the whole path: logs: [/var/log/mail.log]; logs: [{journal: mail}] reads the journal", "%q is not absolute", path)
		return false
	}
	if _, err := filepath.Match(path, ""); err != nil {
		c.errorf(at+".file", "*, ? and [a-z] as in the shell; \\ before one that is meant itself", "%q is no pattern", path)
		return false
	}
	return true
}

// parseSyslogAddr splits "unixgram:/path" or "udp:127.0.0.1:5514" into network and address.
func (c *checker) parseSyslogAddr(at, s string) (network, address string, ok bool) {
	network, address, _ = strings.Cut(s, ":")
	switch network {
	case "unixgram":
		switch {
		case !filepath.IsAbs(address):
			c.errorf(at+".syslog", "for example unixgram:/run/mxshield/log", "%.120q is not an absolute path", address)
		case len(filepath.Clean(address)) > 107:
			c.errorf(at+".syslog", "unix(7) allows 107 bytes", "the path has %d bytes", len(address))
		case filepath.Clean(address) == "/dev/log":
			c.errorf(at+".syslog", "let it pass the mail log on to unixgram:/run/mxshield/log; `mxshieldctl manual logs` has the line for rsyslog and syslog-ng", "/dev/log belongs to the syslog daemon or journald")
		default:
			return network, filepath.Clean(address), true
		}
	case "udp":
		a, err := netip.ParseAddrPort(address)
		switch {
		case err != nil || a.Port() == 0 || a.Addr().Zone() != "":
			c.errorf(at+".syslog", "for example udp:127.0.0.1:5514 or udp:[::1]:5514", "%.120q is no address and port", address)
		case !a.Addr().IsLoopback():
			c.errorf(at+".syslog", "use udp:127.0.0.1:5514: what comes over a network can be forged by anybody, so a syslog daemon has to receive it and pass it on", "%s is not a loopback address", a.Addr())
		default:
			return network, a.String(), true
		}
	default:
		c.errorf(at+".syslog", "for example unixgram:/run/mxshield/log", "%.120q: unixgram: or udp: comes first", s)
	}
	return "", "", false
}
