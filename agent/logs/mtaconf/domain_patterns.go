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

// maxPatternLen limits the memory that a compiled pattern needs.
const maxPatternLen = 2000

// domainPatterns returns the patterns in the domain lists of the running mail server.
func domainPatterns(ctx context.Context, o *DiscoverOptions) (patterns []*regexp.Regexp) {
	var texts []string
	if o.Container != nil {
		texts = o.Container.DomainPatterns
	} else {
		texts = append(postfixDomainPatterns(ctx, o, readTable), otherServersPatterns(ctx, o)...)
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

// postfixDomainPatterns returns the patterns in Postfix's domain lists. It gets all files from readFile.
func postfixDomainPatterns(
	ctx context.Context, o *DiscoverOptions, readFile func(path string) ([]byte, error),
) (patterns []string) {
	value, err := o.postfixValues(ctx, domainParams...)
	if err != nil && !IsNotInstalled(err) {
		return []string{anyDomain}
	}

	opened := 0
	for _, item := range splitList(value) {
		tableType, path, _ := strings.Cut(strings.TrimPrefix(item, "proxy:"), ":")
		switch tableType {
		case "static":
			return []string{anyDomain}
		case "regexp", "pcre":
			opened++
			text, err := readFile(path)
			patterns = append(patterns, regexpTablePatterns(string(text))...)
			if err != nil || opened > maxSnapshotTables || len(patterns) > maxDomains {
				return []string{anyDomain}
			}
		}
	}
	return patterns
}

// regexpTablePatterns returns the patterns of a Postfix table (see regexp_table(5)). The pattern of an if block stands
// for the lines in it, unless it is negated.
//
//	/^example\.(com|org)$/  OK
//	if /@example\.org$/
//	/^(.*)$/                anna
//	endif
func regexpTablePatterns(text string) (patterns []string) {
	depth := 0 // of the blocks whose lines are skipped
	for _, line := range logicalLines(text) {
		rule, isBlock := strings.CutPrefix(line, "if")
		rule = strings.TrimSpace(rule)
		isNegated := strings.HasPrefix(rule, "!")

		switch {
		case line == "endif":
			depth = max(0, depth-1)
		case depth > 0:
			if isBlock {
				depth++
			}
		case rule == "", isNegated && isBlock:
		case isNegated:
			patterns = append(patterns, anyDomain)
		default:
			patterns = append(patterns, delimitedPattern(rule))
			if isBlock {
				depth++
			}
		}
	}
	return patterns
}

// delimitedPattern returns the text between the first character of a rule and its next unescaped occurrence.
func delimitedPattern(rule string) string {
	for i := 1; i < min(len(rule), maxPatternLen); i++ {
		switch rule[i] {
		case rule[0]:
			return rule[1:i]
		case '\\':
			i++
		}
	}
	return anyDomain
}

// otherServersPatterns returns the patterns among the local domains of Exim, OpenSMTPD and Sendmail.
func otherServersPatterns(ctx context.Context, o *DiscoverOptions) (patterns []string) {
	exim := eximListReader{opts: o}
	eximNames, _ := exim.domains(ctx, "+local_domains")
	openSMTPDNames, _ := openSMTPDDomains(o)

	for _, name := range append(eximNames, openSMTPDNames...) {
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

	if len(newSendmailReader(o).arguments("Kbestmx ")) > 0 { // FEATURE(bestmx_is_local) is like Exim's @mx_primary
		patterns = append(patterns, anyDomain)
	}
	return patterns
}
