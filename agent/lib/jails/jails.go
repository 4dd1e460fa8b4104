// Package jails finds the jails of fail2ban that protect a mail server.
package jails

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/privsep"
)

// FindMail returns the running jails that protect the mail server. protected has the ports that mxshield protects.
// The caller must limit the time with ctx.
//
// If it cannot query the ports of a jail, it judges that jail by its name, and returns the list together with an error.
func FindMail(ctx context.Context, protected []uint16) ([]string, error) {
	query := func(args ...string) (string, error) {
		return privsep.OutputWithoutTimeout(ctx, "fail2ban-client", args...)
	}
	return client(query).findMail(protected)
}

// A client runs fail2ban-client, and returns its output.
type client func(args ...string) (string, error)

func (c client) findMail(protected []uint16) (names []string, firstErr error) {
	status, err := c("status")
	if err != nil {
		return nil, err
	}
	_, list, ok := strings.Cut(status, "Jail list:")
	if !ok {
		return nil, fmt.Errorf("fail2ban-client: unexpected output %.100q", status)
	}

	for _, name := range splitList(list) {
		ports, err := c.portsOf(name)
		firstErr = cmp.Or(firstErr, err)
		if isMailJail(name, ports, protected) {
			names = append(names, name)
		}
	}
	return names, firstErr
}

// portsOf returns the ports that the actions of a jail close, as names, numbers or ranges.
func (c client) portsOf(jail string) (ports []string, err error) {
	out, err := c("get", jail, "actions")
	if err != nil {
		return nil, err
	}

	_, actions, _ := strings.Cut(out, "has the following actions:")
	for _, action := range splitList(actions) {
		// The query also fails for an action that has no ports, which is no error.
		out, err := c("get", jail, "action", action, "port")
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, err
		}
		ports = append(ports, splitList(out)...)
	}
	return ports, nil
}

func splitList(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }

// isMailJail reports whether a jail protects the mail server. Its ports decide if all or none of them are mail ports.
// Otherwise its name does, because a jail may close further ports than those of its service.
func isMailJail(name string, ports []string, protected []uint16) bool {
	var hasMailPort, hasOtherPort bool
	for _, port := range ports {
		number, _ := strconv.ParseUint(port, 10, 16)
		switch {
		case slices.Contains(mailPorts, port), slices.Contains(protected, uint16(number)):
			hasMailPort = true
		case portRange.MatchString(port):
			hasMailPort = true
			hasOtherPort = true
		default:
			hasOtherPort = true
		}
	}

	if hasMailPort != hasOtherPort {
		return hasMailPort
	}
	return HasMailName(name) && !neededJails.MatchString(name)
}

// mailPorts has the standard mail ports, and their names in /etc/services.
var mailPorts = []string{
	"25", "smtp", "mail", "465", "smtps", "ssmtp", "submissions", "urd", "587", "submission",
	"143", "imap", "imap2", "220", "imap3", "993", "imaps", "110", "pop3", "pop-3", "995", "pop3s", "4190", "sieve",
}

// portRange matches the values that may include any port, such as fail2ban's default of 0:65535.
var portRange = regexp.MustCompile(`^(\d+[:-]\d+|all|any|anyport)$`)

// neededJails matches the jails that must stay enabled although their names suggest mail. recidive also bans the
// attackers of SSH, and the others protect web applications.
var neededJails = regexp.MustCompile(`(?i)recidive|web|snappymail|squirrelmail|mailman|postfix-?admin`)

// mailJailKeywords are substrings of the names of fail2ban jails that protect mail ports. Bans by other jails, such as
// sshd, are irrelevant to mail.
var mailJailKeywords = []string{
	"postfix", "exim", "sendmail", "smtp", "sasl", "dovecot", "courier", "cyrus", "imap", "pop3", "sieve", "mail",
	"spam", "recidive", "postscreen", "pregreet", "dnsbl", "submission", "amavis", "assp", "perdition", "haraka",
	"maddy", "stalwart",
}

// HasMailName reports whether the name of a fail2ban jail suggests that it protects mail ports.
func HasMailName(jail string) bool {
	name := strings.ToLower(jail)
	return slices.ContainsFunc(mailJailKeywords, func(word string) bool { return strings.Contains(name, word) })
}
