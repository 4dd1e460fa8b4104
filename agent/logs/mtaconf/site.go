package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file collects the trusted hosts and the local domains of the mail servers other than Postfix. As with
// mynetworks, the result never has an address that the server does not trust.

// A RelayHost is a network whose clients may relay mail without a login.
type RelayHost struct {
	Prefix  netip.Prefix
	Setting string // where it is listed, such as "Exim relay_from_hosts"
}

// RelayHosts returns the networks that Exim, Sendmail, Courier and OpenSMTPD trust, without overbroad ones. The notes
// result has a message for the operator about each item that could not be used.
func RelayHosts(ctx context.Context, opts DiscoverOptions) (hosts []RelayHost, notes []string) {
	if opts.Container != nil {
		return nil, nil
	}

	add := func(server maillog.MTA, setting string, items []networkItem, ignored []string) {
		for _, p := range evaluateNetworks(items) {
			if IsOverbroadNetwork(p) {
				ignored = append(ignored, p.String()+", which is too wide")
			} else {
				hosts = append(hosts, RelayHost{p, setting})
			}
		}
		if len(ignored) > 0 && opts.Running.MayInclude(server) {
			list := strings.Join(ignored[:min(len(ignored), maxNetworkNotes)], "; ")
			notes = append(notes, fmt.Sprintf("ignoring entries of %s (%s); "+
				"add networks that must never be blocked to `allow` in the config", setting, list))
		}
	}

	exim := eximListReader{opts: opts.allInstalled()}
	items, _ := exim.hosts(ctx, "+relay_from_hosts")
	if _, err := preprocessEximConfig(&opts); err != nil {
		exim.ignored = slices.Insert(exim.ignored, 0, err.Error())
	}
	add(maillog.Exim, "Exim relay_from_hosts", items, exim.ignored)
	add(maillog.Sendmail, "Sendmail access", sendmailRelayHosts(&opts), nil)
	add(maillog.Courier, "Courier smtpaccess", courierRelayHosts(&opts), nil)

	items, _, ignored := readOpenSMTPDRules(&opts)
	add(maillog.OpenSMTPD, "OpenSMTPD match rules", items, ignored)
	return hosts, notes
}

// otherServersDomains returns the names for which Exim, Sendmail, Courier and OpenSMTPD accept mail. Some may not be
// valid domains.
func otherServersDomains(ctx context.Context, o *DiscoverOptions) []string {
	if o.Container != nil {
		return nil
	}

	exim := eximListReader{opts: o.allInstalled()}
	local, _ := exim.domains(ctx, "+local_domains")
	relayed, _ := exim.domains(ctx, "+relay_to_domains")
	_, openSMTPD, _ := readOpenSMTPDRules(o)
	return slices.Concat(local, relayed, sendmailDomains(o), courierDomains(o), openSMTPD)
}

// backupFilePattern matches the names that Courier's makedat skips in a directory.
var backupFilePattern = regexp.MustCompile(`(~|\.dpkg-[a-z]*)$`)

// readLines returns the lines of a file, or of all files in a directory, without comments and empty lines. ok is false
// if some could not be read.
func (o *DiscoverOptions) readLines(path string) (lines []string, ok bool) {
	paths := []string{o.underRoot(path)}
	if entries, err := os.ReadDir(paths[0]); err == nil {
		paths = nil
		for _, entry := range entries[:min(len(entries), maxDomains)] {
			if !entry.IsDir() && !backupFilePattern.MatchString(entry.Name()) {
				paths = append(paths, filepath.Join(o.underRoot(path), entry.Name()))
			}
		}
	}

	ok = true
	for _, path := range paths {
		text, err := readTable(path)
		if err != nil || len(text) >= maxTableSize { // a line that is cut off could name a wider network
			ok = false
			continue
		}
		for line := range strings.Lines(string(text)) {
			line, _, _ = strings.Cut(line, "#")
			if line = strings.TrimSpace(line); line != "" {
				lines = append(lines, line)
			}
		}
	}
	return lines, ok
}

// parseAddressPrefix parses a network, or the leading parts of an address, such as 192.0.2 or 2001:db8:0.
func parseAddressPrefix(text string) (netip.Prefix, bool) {
	if p, ok := parseNetwork(text); ok {
		return p, true
	}

	if groups := strings.Count(text, ":") + 1; groups > 1 {
		return parseNetwork(fmt.Sprintf("%s::/%d", text, 16*groups))
	}
	octets := strings.Count(text, ".") + 1
	return parseNetwork(fmt.Sprintf("%s%s/%d", text, strings.Repeat(".0", max(0, 4-octets)), 8*octets))
}

// mostSpecificFirst sorts items that have one network each, for a table in which the longest match decides.
func mostSpecificFirst(items []networkItem) []networkItem {
	slices.SortStableFunc(items, func(a, b networkItem) int { return b.nets[0].Bits() - a.nets[0].Bits() })
	return items
}
