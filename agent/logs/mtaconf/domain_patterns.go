package mtaconf

import (
	"context"
	"regexp"
	"strings"
)

// This file finds the patterns with which a mail server accepts domains that it does not list. A client can register a
// domain that matches one, so a delivery does not prove that such a domain belongs to the site.

// anyDomain is the pattern for a list that matches every domain, or may do so.
const anyDomain = "."

// domainPatterns returns the patterns in the domain lists of the running mail server.
func domainPatterns(ctx context.Context, o *DiscoverOptions) (patterns []*regexp.Regexp) {
	var texts []string
	for _, s := range o.runningServers() {
		if s.domainPatterns != nil {
			texts = append(texts, s.domainPatterns(ctx, o)...)
		}
	}

	for _, text := range texts {
		pattern, err := regexp.Compile("(?i)" + text)
		if err == nil {
			patterns = append(patterns, pattern)
		} else if !strings.Contains(text, "@") { // otherwise it is meant for email addresses
			patterns = append(patterns, regexp.MustCompile(anyDomain))
		}
	}
	return patterns
}

// wildcardPatterns returns the patterns among the local domains of Exim or OpenSMTPD.
func wildcardPatterns(names []string) (patterns []string) {
	for _, name := range names {
		name = strings.ReplaceAll(name, `\N`, "") // it protects a text from Exim's string expansion
		switch {
		case strings.HasPrefix(name, "^"):
			patterns = append(patterns, name)
		case strings.HasPrefix(name, "*"):
			patterns = append(patterns, regexp.QuoteMeta(name[1:])+"$")
		case strings.HasPrefix(name, "@mx_"): // the owner of any domain can name this host as its MX
			patterns = append(patterns, anyDomain)
		}
	}
	return patterns
}
