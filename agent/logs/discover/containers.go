package discover

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/docker"
)

// These ports and name patterns identify the containers that run a mail server.
var (
	smtpPorts    = []string{"25", "465", "587"}
	mailboxPorts = []string{"110", "143", "993", "995", "4190"}

	auxiliaryNamePattern  = regexp.MustCompile(`(?i)tlspol|mta-sts|webmail|exporter|auto(discover|config)`)
	mailServerNamePattern = regexp.MustCompile(`(?i)postfix|dovecot|exim|opensmtpd|sendmail|stalwart|maddy|` +
		`smtp|imap|mailserver|(^|[-_])(mta|mx|mail)([-_]|$)`)
)

func publishesAny(c docker.Container, ports []string) bool {
	return slices.ContainsFunc(c.Ports, func(p string) bool { return slices.Contains(ports, p) })
}

func isNamedLikeMailServer(c docker.Container) bool {
	name := cmp.Or(c.Service, c.Name)
	return mailServerNamePattern.MatchString(name) && !auxiliaryNamePattern.MatchString(name)
}

// mailContainers selects the running containers that hold mail servers: those that publish an SMTP port, and those in
// the same Compose project that publish an IMAP or POP3 port or are named like a mail server.
//
// If a project has containers named like a mail server, only those are selected. A different container that publishes
// the SMTP port is then taken for a proxy, whose log has no mail server lines. For example, of the services haproxy
// (port 25), postfix and redis, the first is a proxy and the second a mail server. The exception is Mailu's front
// service, in which Dovecot handles the logins.
func mailContainers(all []docker.Container) (mail, proxies []docker.Container) {
	hasSMTPPort := map[string]bool{} // by Compose project
	hasNamedServer := map[string]bool{}
	for _, c := range all {
		if !c.Running || c.Project == "" {
			continue
		}
		if publishesAny(c, smtpPorts) {
			hasSMTPPort[c.Project] = true
		}
		if isNamedLikeMailServer(c) {
			hasNamedServer[c.Project] = true
		}
	}

	for _, c := range all {
		if !c.Running {
			continue
		}

		publishesSMTP := publishesAny(c, smtpPorts)
		inMailProject := hasSMTPPort[c.Project]
		isMailuFront := publishesSMTP && c.Service == "front"
		switch {
		case inMailProject && isNamedLikeMailServer(c), isMailuFront:
			mail = append(mail, c)
		case hasNamedServer[c.Project]: // another container is the project's mail server
			if publishesSMTP {
				proxies = append(proxies, c)
			}
		case publishesSMTP, inMailProject && publishesAny(c, mailboxPorts):
			mail = append(mail, c)
		}
	}

	slices.SortFunc(mail, func(a, b docker.Container) int { return strings.Compare(a.Name, b.Name) })
	return mail, proxies
}

// addContainers selects the logs of the containers that run mail servers.
func (d *discoverer) addContainers() {
	all, err := docker.List(d.opts.Root)
	if err != nil {
		d.Warnings = append(d.Warnings, hint.Text(err))
	}

	mail, proxies := mailContainers(all)
	for _, c := range mail {
		reason := "container in the mail server's Compose project " + c.Project
		if publishesAny(c, smtpPorts) {
			reason = "container publishes " + formatPorts(c.Ports)
		}
		if err := c.CheckDriver(); err != nil {
			d.Warnings = append(d.Warnings, hint.Text(err))
			continue
		}
		d.Inputs = append(d.Inputs, Log{Container: c.Name, Reason: reason, isExclusive: true})
	}

	for _, c := range proxies {
		d.skipLog("docker:"+c.Name, "publishes %s but is assumed to be a proxy, based on its name; "+
			"the mail server containers behind it are read instead", formatPorts(c.Ports))
	}
}

// formatPorts formats a list as "port 25" or "ports 25 and 587".
func formatPorts(ports []string) string {
	if len(ports) == 1 {
		return "port " + ports[0]
	}
	return "ports " + hint.JoinWithAnd(ports)
}
