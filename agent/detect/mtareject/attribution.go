package mtareject

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// This file determines which lists can have caused a rejection. The log often does not name them: postscreen logs only
// the sum of the weights or the list with the greatest weight, and administrators replace a name to hide its key. Such
// a replacement is called an alias. The lists are therefore read from Postfix's configuration, which has two checks:
//
//	postscreen_dnsbl_sites = a.example*2 b.example=127.0.0.[2..11]    rejects if the weights reach a threshold
//	smtpd_recipient_restrictions = reject_rbl_client c.example        rejects if any one list has the client

// A dnsblCheck is a test by which the MTA rejects a client: the weights of the sites that list it reach the threshold.
type dnsblCheck struct {
	sites     []weightedSite // the greatest weight first
	threshold int
	renamed   bool // the MTA may log any name for these lists
}

// A weightedSite is a list with the weights of its return codes.
type weightedSite struct {
	list    *trackedList
	zone    string // a copy of list.Zone that can be read without the lock
	filters []weightedFilter
	named   *weightedSite // the same list in dns.lists, whose return codes must match too; may be nil
}

// A weightedFilter gives a weight to the return codes that match a pattern, such as 127.0.0.[2..11].
type weightedFilter struct {
	codes  *dnsbl.Pattern // nil matches any return code
	weight int
}

// weigh returns the total weight of a list's answer.
func (s *weightedSite) weigh(codes []netip.Addr) (sum int) {
	if len(codes) == 0 {
		return 0
	}
	for _, f := range s.filters {
		if f.codes == nil || slices.ContainsFunc(codes, f.codes.Match) {
			sum += f.weight
		}
	}
	return sum
}

func (s *weightedSite) maxWeight() int {
	return slices.MaxFunc(s.filters, func(a, b weightedFilter) int { return cmp.Compare(a.weight, b.weight) }).weight
}

// add adds an entry of the MTA's configuration to the check. A list may have several entries with different filters.
func (c *dnsblCheck) add(list *trackedList, site *Site) {
	filter := weightedFilter{weight: max(1, site.Weight)}
	if pattern, err := dnsbl.ParsePattern(site.Filter); err == nil {
		filter.codes = &pattern
	}

	i := c.index(list.Zone)
	if i < 0 {
		i = len(c.sites)
		c.sites = append(c.sites, weightedSite{list: list, zone: list.Zone})
	}
	c.sites[i].filters = append(c.sites[i].filters, filter)
}

// index returns the index of a zone in c.sites, or -1.
func (c *dnsblCheck) index(zone string) int {
	return slices.IndexFunc(c.sites, func(s weightedSite) bool { return s.zone == zone })
}

// parsedSettings is the parsed form of Settings.
type parsedSettings struct {
	postscreen         dnsblCheck
	smtpd              dnsblCheck // any one of its lists causes a rejection
	postscreenLogsOnly bool       // postscreen queries its lists, but rejects no client because of them
	postscreenDefers   bool
	timedOut           bool // the settings are unknown because the host was too busy to read them

	// zones has all configured zones, even unusable ones. It is nil until the settings have been read.
	zones map[string]bool
}

// readSettings loads the lists from the MTA's configuration, and returns the time until it must be read again.
func (t *Tracker) readSettings(ctx context.Context) time.Duration {
	settings, err := t.opts.ReadSettings(ctx)
	if err != nil && len(settings.Sites) == 0 {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.settings.timedOut = t.settings.zones == nil && errors.Is(err, context.DeadlineExceeded)
		return settingsRetryInterval // keep the previous settings; lists are also discovered from the log
	}
	t.ApplySettings(settings)
	return settingsReloadInterval
}

// ApplySettings sets the MTA's configuration. It is needed only without Run.
func (t *Tracker) ApplySettings(settings Settings) {
	t.mu.Lock()
	defer t.mu.Unlock()
	parsed := parsedSettings{
		postscreen:         dnsblCheck{threshold: max(1, settings.Threshold)},
		smtpd:              dnsblCheck{threshold: 1, renamed: settings.CustomReplies},
		postscreenLogsOnly: settings.PostscreenLogsOnly && settings.Threshold == 0,
		postscreenDefers:   settings.PostscreenDefers,
		zones:              map[string]bool{},
	}

	for _, l := range t.lists {
		if l.configured && !l.OK {
			l.LastRejected = 0 // if the list has been removed, stop reporting its problem
		}
		l.configured = false
	}

	for _, site := range settings.Sites {
		parsed.zones[dnsbl.ZoneWithoutKey(site.Name)] = true
		list := t.findOrAddListLocked(site.Name)
		if list == nil {
			continue
		}
		parsed.zones[list.Zone] = true // dns.lists may have the list under another zone
		if site.Weight > 0 {           // only postscreen's lists have weights
			parsed.postscreen.add(list, &site)
		} else {
			parsed.smtpd.add(list, &site)
		}
	}
	slices.SortStableFunc(parsed.postscreen.sites, func(a, b weightedSite) int {
		return cmp.Compare(b.maxWeight(), a.maxWeight())
	})

	if len(parsed.zones) > len(t.settings.zones) {
		t.unattributed = unattributedRejections{} // the new lists may explain those rejections
	}
	t.settings = parsed
	for zone, l := range t.lists {
		// An alias becomes a list if it is logged before the settings are known.
		l.configured = parsed.zones[zone]
		if parsed.isAlias(zone) && !l.isNamed {
			delete(t.lists, zone)
		}
	}

	t.listsChanged.Notify() // a list may no longer be in use
}

// isAlias reports whether a logged name that is not configured stands for one of the lists of c. It does if it is not a
// domain name, if the MTA may log any name, or if it has the same operator as a list with an access key. Otherwise it
// is a list of its own, such as one that an access table names.
func (c *dnsblCheck) isAlias(name string) bool {
	operator, _ := dnsbl.Publisher(name)
	return slices.ContainsFunc(c.sites, func(s weightedSite) bool {
		siteOperator, _ := dnsbl.Publisher(s.zone)
		hidesKey := s.list.HasKey() && operator == siteOperator
		return !strings.Contains(name, ".") || c.renamed || hidesKey
	})
}

func (p *parsedSettings) isAlias(name string) bool {
	return !p.zones[name] && (p.smtpd.isAlias(name) || p.postscreen.isAlias(name))
}

// attributeLocked returns the check that caused a rejection. If neither the log nor the MTA's configuration tells which
// it was, the lists of dns.lists stand for it, of which there may be none.
func (t *Tracker) attributeLocked(rejection loggedRejection) dnsblCheck {
	switch t.settings.interpret(rejection).kind {
	case deferral, postscreenIgnored, noEvidence:
		return dnsblCheck{} // these never lead to a block
	case unexplained, awaitsListings:
		return t.strongListingCheckLocked(rejection.isSpam)
	}

	// A zone without a check is one that cannot confirm rejections, such as a list that was shut down.
	check := t.findMTACheckLocked(rejection)
	if len(check.sites) > 0 || rejection.kind == listError || strings.Contains(rejection.name, ".") {
		return check
	}
	return dnsblCheck{sites: t.named, threshold: 1}
}

// interpret corrects the kind of a rank line if postscreen does not reject the client.
func (p *parsedSettings) interpret(rejection loggedRejection) loggedRejection {
	switch {
	case rejection == rankLine && p.postscreenLogsOnly:
		rejection.kind = postscreenIgnored
	case rejection == rankLine && p.postscreenDefers:
		rejection.kind = deferral
	}
	return rejection
}

// findMTACheckLocked returns the MTA's check that caused a rejection, or one without sites if that is unknown. It
// starts to track a list that only the log names.
func (t *Tracker) findMTACheckLocked(rejection loggedRejection) dnsblCheck {
	settings := &t.settings
	switch rejection.kind {
	case byFilter:
		return dnsblCheck{}
	case byOtherMTA:
		return t.trackLoggedListLocked(rejection.name)
	case byPostscreen:
		if len(settings.postscreen.sites) == 0 {
			return t.trackLoggedListLocked(rejection.name)
		}
		return settings.postscreen
	}

	// The line is a rejection by smtpd, or a list's error.
	zone := dnsbl.ZoneWithoutKey(rejection.name)
	i := settings.smtpd.index(zone)
	switch {
	case i >= 0: // the log names one of smtpd's lists
		return dnsblCheck{sites: settings.smtpd.sites[i : i+1], threshold: 1}
	case rejection.kind == listError && settings.isAlias(zone):
		return dnsblCheck{} // do not blame the lists that work; the health checks find the one that fails
	case !settings.zones[zone] && settings.smtpd.isAlias(zone): // the alias may stand for any of smtpd's lists
		return settings.smtpd
	}
	return t.trackLoggedListLocked(rejection.name)
}

// trackLoggedListLocked starts to track a list of which only the name in the log is known. It returns a check in which
// any return code of that list causes a rejection.
func (t *Tracker) trackLoggedListLocked(name string) dnsblCheck {
	check := dnsblCheck{threshold: 1}
	if list := t.findOrAddListLocked(name); list != nil {
		check.add(list, &Site{})
	}
	return check
}
