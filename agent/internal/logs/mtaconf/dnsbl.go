package mtaconf

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// A RefusingList is a DNS list by which Postfix refuses clients.
type RefusingList struct {
	Zone   string // as configured: may begin with a key, which is a secret
	Filter string // of its answers, such as 127.0.0.[2..11]; empty: any answer
	Weight int    // of a postscreen site; 0: smtpd refuses by it
}

// RefusingLists asks Postfix by which DNS lists it refuses clients on port 25. enough is the sum of weights from which on postscreen
// refuses; 0: it does not refuse by lists. The error wraps exec.ErrNotFound if there is no Postfix. If only some of its instances
// answer, their lists are returned with the error.
//
// The log calls a list by its Zone, unless the administrator hides the key in it. Then it has what he writes instead: with
// postscreen_dnsbl_reply_map another zone, most often the same without the key; with rbl_reply_maps any text, most often "blocked
// using ZEN". So a name in the log that is no Zone may stand for any of the lists.
func RefusingLists(ctx context.Context, o DiscoverOptions) (lists []RefusingList, enough int, err error) {
	o.defaults()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	others, err := privsep.Output(ctx, o.Postconf, "-x", "-h", "multi_instance_directories")
	if err != nil {
		return nil, 0, err
	}
	for i, dir := range append([]string{""}, configWords(others)...) {
		p, e := askPostfix(ctx, o.Postconf, dir)
		if e != nil {
			err = errors.Join(err, e)
			continue
		}
		if i > 0 && p.main["multi_instance_enable"] != "yes" {
			continue // it is never started
		}
		more, sum := p.refusing()
		for _, l := range more {
			if !slices.Contains(lists, l) {
				lists = append(lists, l)
			}
		}
		enough = lower(enough, sum)
	}
	return lists, enough, err
}

// postfixSettings are those of one instance that have to do with DNS lists.
type postfixSettings struct {
	main    map[string]string // of main.cf
	classes []string          // names of restriction classes, whose restrictions are in main
	master  string            // a line for each service
	own     map[string]string // of single services: SERVICE/TYPE/NAME
}

// restrictions are the settings that may have reject_rbl_client in them.
var restrictions = []string{"smtpd_client_restrictions", "smtpd_helo_restrictions", "smtpd_sender_restrictions", "smtpd_relay_restrictions",
	"smtpd_recipient_restrictions", "smtpd_data_restrictions"}

// askPostfix asks the instance whose configuration is in dir; empty: the default one. postconf -x puts in the values of variables.
func askPostfix(ctx context.Context, postconf, dir string) (p postfixSettings, err error) {
	ask := func(args ...string) (out string) {
		if dir != "" {
			args = append([]string{"-c", dir}, args...)
		}
		if err == nil {
			out, err = privsep.Output(ctx, postconf, args...)
		}
		return out
	}
	p.main = settings(ask(append([]string{"-x", "multi_instance_enable", "postscreen_dnsbl_action", "postscreen_dnsbl_sites",
		"postscreen_dnsbl_threshold", "smtpd_restriction_classes"}, restrictions...)...))
	if p.classes = configWords(p.main["smtpd_restriction_classes"]); len(p.classes) > 0 {
		maps.Copy(p.main, settings(ask(append([]string{"-x"}, p.classes...)...)))
	}
	p.master, p.own = ask("-M"), settings(ask("-x", "-P"))
	return p, err
}

// settings reads lines "NAME = VALUE".
func settings(text string) map[string]string {
	list := map[string]string{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(line, "="); ok {
			list[strings.TrimSpace(name)] = strings.TrimSpace(value)
		}
	}
	return list
}

// of is a setting as it holds for a service.
func (p *postfixSettings) of(service, name string) string {
	if v, ok := p.own[service+"/"+name]; ok {
		return v
	}
	return p.main[name]
}

// refusing returns the lists of the services that a client of port 25 comes to.
func (p *postfixSettings) refusing() (lists []RefusingList, enough int) {
	screens, smtpds := p.services()
	for _, s := range screens {
		if a := p.of(s, "postscreen_dnsbl_action"); a != "enforce" && a != "drop" {
			continue
		}
		if sites := screenSites(p.of(s, "postscreen_dnsbl_sites")); len(sites) > 0 {
			n, _ := strconv.Atoi(p.of(s, "postscreen_dnsbl_threshold"))
			lists, enough = append(lists, sites...), lower(enough, max(n, 1))
		}
	}
	var values []string
	for _, s := range smtpds {
		for _, name := range restrictions {
			values = append(values, p.of(s, name))
		}
	}
	return append(lists, p.rejecting(values)...), enough
}

// services finds those of port 25. Behind a postscreen there is an smtpd of the type pass.
func (p *postfixSettings) services() (screens, smtpds []string) {
	var behind []string
	for line := range strings.Lines(p.master) {
		f := strings.Fields(line) // see parseServices
		if len(f) < 8 {
			continue
		}
		name := f[0] + "/" + f[1]
		if f[1] == "pass" && f[7] == "smtpd" {
			behind = append(behind, name)
		}
		if port, _ := portOf(f[0]); f[1] != "inet" || port != 25 {
			continue
		}
		switch f[7] {
		case "postscreen":
			screens = append(screens, name)
		case "smtpd":
			smtpds = append(smtpds, name)
		}
	}
	if len(screens) > 0 {
		smtpds = append(smtpds, behind...)
	}
	return screens, smtpds
}

// screenSites reads "ZONE[=FILTER][*WEIGHT], ...". A negative weight speaks for a client.
func screenSites(value string) (lists []RefusingList) {
	for _, w := range configWords(value) {
		site, weight, weighed := strings.Cut(w, "*")
		n := 1
		if weighed {
			n, _ = strconv.Atoi(weight)
		}
		if n > 0 {
			lists = appendList(lists, site, n)
		}
	}
	return lists
}

// rejecting reads "reject_rbl_client ZONE[=FILTER]" in lists of restrictions, and in all restriction classes, because access tables
// may name any of them. What stands behind warn_if_reject refuses nobody.
func (p *postfixSettings) rejecting(values []string) (lists []RefusingList) {
	warns := func(list []string, i int) bool { return i > 0 && strings.EqualFold(list[i-1], "warn_if_reject") }
	if len(values) == 0 {
		return nil // nobody comes to a class either
	}
	classes := slices.Clone(p.classes)
	for _, v := range values {
		list := configWords(v)
		classes = slices.DeleteFunc(classes, func(c string) bool { return warns(list, slices.Index(list, c)) })
	}
	for _, c := range classes {
		values = append(values, p.main[c])
	}
	for _, v := range values {
		list := configWords(v)
		for i, w := range list[:max(0, len(list)-1)] {
			if strings.EqualFold(w, "reject_rbl_client") && !warns(list, i) {
				lists = appendList(lists, list[i+1], 0)
			}
		}
	}
	return lists
}

// appendList adds "ZONE[=FILTER]", unless that is no zone.
func appendList(lists []RefusingList, text string, weight int) []RefusingList {
	zone, filter, _ := strings.Cut(text, "=")
	if !isDomain(strings.ToLower(strings.TrimSuffix(zone, "."))) {
		return lists
	}
	return append(lists, RefusingList{zone, filter, weight})
}
