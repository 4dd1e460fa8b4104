package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// userName is what a user or group may be called, as useradd(8) has it, in either case.
var userName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]{0,31}$`)

// containerName is what Docker and podman take for a name.
var containerName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}$`)

// logs reads the inputs.
func (c *checker) logs(f *file) {
	c.cfg.NoLogs = c.tree.none["logs"]
	stood := map[string]bool{}
	for i := range f.Logs {
		at := fmt.Sprintf("$.logs[%d]", i)
		l, ok := c.log(at, &f.Logs[i])
		if !ok {
			continue
		}
		if stood[l.place()] {
			c.fault(at, "lines would count twice", "the same input stands there twice")
			continue
		}
		stood[l.place()] = true
		if mta := f.Logs[i].MTA; mta != "" {
			if l.MTA, ok = maillog.ParseMTA(mta); !ok {
				c.fault(at+".mta", maillog.MTAWords(), "%.40q is unknown", mta)
			}
		}
		c.cfg.Logs = append(c.cfg.Logs, l)
	}
	c.overlaps()
}

// place is the same for two inputs that read the same lines.
func (l *Log) place() string {
	return fmt.Sprint(l.File, "\x00", l.Journal, "\x00", l.Docker, "\x00", l.Network, l.Syslog, "\x00", l.Stdin)
}

// overlaps looks for files that a pattern matches too. They would be read twice.
func (c *checker) overlaps() {
	for i, l := range c.cfg.Logs {
		for j, o := range c.cfg.Logs {
			if i == j || l.File == "" || !isGlob(o.File) || isGlob(l.File) {
				continue
			}
			if ok, _ := filepath.Match(o.File, l.File); ok {
				c.fault("$.logs", "lines would count twice: take one out", "%s is matched by %s too", l.File, o.File)
			}
		}
	}
}

// log reads one input, but not its kind of mail server.
func (c *checker) log(at string, l *logFile) (out Log, ok bool) {
	set := 0
	for _, is := range []bool{l.File != "", l.Journal != "", l.Docker != "", l.Syslog != "", l.Stdin} {
		if is {
			set++
		}
	}
	if set != 1 {
		c.fault(at, "for example {file: /var/log/mail.log}, {file: /var/log/exim4/*log}, {journal: mail}, {journal: \"postfix@-.service\"}, {docker: mailserver}, {syslog: \"unixgram:/run/mxshield/log\"} or {stdin: true}", "needs one of file, journal, docker, syslog, stdin")
		return out, false
	}
	if (l.Users != nil || l.Group != "") && !strings.HasPrefix(l.Syslog, "unixgram:") {
		c.fault(at, "for example {syslog: \"unixgram:/run/mxshield/log\", users: [syslog]}", "users and group are about a unix syslog socket")
		return out, false
	}
	out = Log{Journal: l.Journal, Docker: l.Docker, Users: l.Users, Group: l.Group, Stdin: l.Stdin}
	switch {
	case l.File != "":
		out.File = filepath.Clean(l.File)
		return out, c.filePattern(at, l.File)
	case strings.HasPrefix(l.Journal, "-"):
		c.fault(at+".journal", "mail for the units of all mail servers, or a unit name such as postfix@-.service", "%q is no unit name", l.Journal)
		return out, false
	case l.Docker != "" && !containerName.MatchString(l.Docker):
		c.fault(at+".docker", "a name as `docker ps` shows it, such as mailserver", "%.120q is no name of a container", l.Docker)
		return out, false
	case l.Syslog != "":
		out.Network, out.Syslog, ok = c.syslog(at, l.Syslog)
		return out, c.accounts(at, append([]string{l.Group}, l.Users...)) && ok
	}
	return out, true
}

// accounts checks names of users and groups. Empty ones are not set.
func (c *checker) accounts(at string, names []string) (ok bool) {
	ok = true
	for _, u := range names {
		if u != "" && !userName.MatchString(u) {
			c.fault(at, "names as they stand in /etc/passwd and /etc/group", "%.40q is no name of a user or group", u)
			ok = false
		}
	}
	return ok
}

func isGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

func (c *checker) filePattern(at, path string) bool {
	if !filepath.IsAbs(path) {
		c.fault(at+".file", "write the whole path: logs: [/var/log/mail.log]; logs: [{journal: mail}] reads the journal", "%q is not absolute", path)
		return false
	}
	if _, err := filepath.Match(path, ""); err != nil {
		c.fault(at+".file", "*, ? and [a-z] as in the shell; \\ before one that is meant itself", "%q is no pattern", path)
		return false
	}
	return true
}

// syslog takes "unixgram:/path" or "udp:127.0.0.1:5514" apart.
func (c *checker) syslog(at, s string) (network, address string, ok bool) {
	network, address, _ = strings.Cut(s, ":")
	switch network {
	case "unixgram":
		switch {
		case !filepath.IsAbs(address):
			c.fault(at+".syslog", "for example unixgram:/run/mxshield/log", "%.120q is not an absolute path", address)
		case len(filepath.Clean(address)) > 107:
			c.fault(at+".syslog", "unix(7) allows 107 bytes", "the path has %d bytes", len(address))
		case filepath.Clean(address) == "/dev/log":
			c.fault(at+".syslog", "let it pass the mail log on to unixgram:/run/mxshield/log; `mxshieldctl manual logs` has the line for rsyslog and syslog-ng", "/dev/log belongs to the syslog daemon or journald")
		default:
			return network, filepath.Clean(address), true
		}
	case "udp":
		a, err := netip.ParseAddrPort(address)
		switch {
		case err != nil || a.Port() == 0 || a.Addr().Zone() != "":
			c.fault(at+".syslog", "for example udp:127.0.0.1:5514 or udp:[::1]:5514", "%.120q is no address and port", address)
		case !a.Addr().IsLoopback():
			c.fault(at+".syslog", "use udp:127.0.0.1:5514: what comes over a network can be forged by anybody, so a syslog daemon has to receive it and pass it on", "%s is not a loopback address", a.Addr())
		default:
			return network, a.String(), true
		}
	default:
		c.fault(at+".syslog", "for example unixgram:/run/mxshield/log", "%.120q: unixgram: or udp: comes first", s)
	}
	return "", "", false
}
