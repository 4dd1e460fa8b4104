package mtaconf

import (
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file holds the patterns with which a mail server accepts domains that it does not list. A client can register a
// domain that matches one, so a delivery does not prove that such a domain belongs to the site.

// anyDomain is the pattern for a list that matches every domain, or may do so.
const anyDomain = "."

// addDomainPatterns compiles the patterns of a server's domain lists, and adds them to settings.
func addDomainPatterns(settings *maillog.ServerSettings, texts ...string) {
	for _, text := range texts {
		pattern, err := regexp.Compile("(?i)" + text)
		if err == nil {
			settings.DomainPatterns = append(settings.DomainPatterns, pattern)
		} else if !strings.Contains(text, "@") { // otherwise it is meant for email addresses
			addDomainPatterns(settings, anyDomain)
		}
	}
}

// addWildcards adds the patterns among the local domains of Exim or OpenSMTPD to settings.
func addWildcards(settings *maillog.ServerSettings, names []string) {
	for _, name := range names {
		name = strings.ReplaceAll(name, `\N`, "") // it protects a text from Exim's string expansion
		switch {
		case strings.HasPrefix(name, "^"):
			addDomainPatterns(settings, name)
		case strings.HasPrefix(name, "*"):
			addDomainPatterns(settings, regexp.QuoteMeta(name[1:])+"$")
		case strings.HasPrefix(name, "@mx_"): // the owner of any domain can name this host as its MX
			addDomainPatterns(settings, anyDomain)
		}
	}
}
