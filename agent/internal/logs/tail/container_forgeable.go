package tail

import (
	"bytes"
	"regexp"
	"time"
)

// forgeableStreams records the output streams of a container in which a remote client can write lines of its choice.
//
// nginx's mail proxy logs login names without escaping line breaks. In Mailu's front container, it shares standard
// error with Dovecot, so the name can imitate Dovecot's lines. Ignoring only the lines after a failed login is not
// enough, because a client can make Mailu's log filter remove the line on which the name starts. The line that nginx
// logs for each new connection has no client-controlled text, and it precedes any name.
type forgeableStreams map[string]bool

var nginxMailProxyPattern = regexp.MustCompile(`^[0-9/]{10} [0-9:]{8} \[info\] \d+#\d+: \*\d+ client (\S+ connected to |login failed: )`)

// ignores reports whether a line must be ignored, because it or an earlier line of its stream is from nginx's mail
// proxy. If it ignores one of Dovecot's lines, it records that in status.
func (f forgeableStreams) ignores(stream string, line []byte, status *statusHolder) bool {
	if !f[stream] {
		if bytes.IndexByte(line[:min(len(line), 5)], '/') != 4 || !nginxMailProxyPattern.Match(line) {
			return false
		}
		f[stream] = true
	}
	if server, _ := daemonForLine(line); server == dovecot {
		status.update(func(s *Status) { s.LoginIgnoredAt = time.Now() })
	}
	return true
}
