package mtaconf

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"os/exec"
	"path"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file reads the settings of a Postfix in a container. On the host, the agent runs postconf for that, but a
// container's postconf is untrusted and must not be run. So main.cf and master.cf are copied into a Snapshot, which
// imitates the few postconf queries that this package makes (see postconf(5) and master(5)). The copied files are
// untrusted too, so all work on them is bounded.

// A Snapshot is a copy of the configuration of a Postfix in a container. The zero value describes a container without
// Postfix.
type Snapshot struct {
	Params   map[string]string   `json:"params"`   // unexpanded parameters from main.cf, and their defaults
	Services []string            `json:"services"` // logical lines of master.cf
	Domains  map[string][]string `json:"domains"`  // domains in each readable lookup table, by path

	Networks     []netip.Prefix `json:"networks,omitempty"` // the results of MyNetworks
	NetworkNotes []string       `json:"network_notes,omitempty"`

	// These are the values for maillog.ServerSettings.
	BCCAddresses   []string `json:"bcc_addresses,omitempty"`
	DomainPatterns []string `json:"domain_patterns,omitempty"`
}

// paramDefaults holds the defaults of the parameters that this package queries. The default of mynetworks is the
// container's own subnet, which is left out because private ranges are exempt anyway.
var paramDefaults = map[string]string{
	"default_process_limit":      "100",
	"mydestination":              "$myhostname, localhost.$mydomain, localhost",
	"myorigin":                   "$myhostname",
	"postscreen_dnsbl_action":    "ignore",
	"postscreen_dnsbl_threshold": "1",
	"postscreen_pre_queue_limit": "$default_process_limit",
	"smtp_helo_name":             "$myhostname",
	"smtpd_relay_restrictions":   "permit_mynetworks, permit_sasl_authenticated, defer_unauth_destination",
	"virtual_alias_domains":      "$virtual_alias_maps",
	"virtual_mailbox_domains":    "$virtual_mailbox_maps",
}

// These constants bound the work that an untrusted configuration can cause.
const (
	maxSnapshotTables   = 32       // lookup tables that are opened
	maxSnapshotServices = 200      // entries of master.cf
	maxSnapshotClasses  = 100      // names in smtpd_restriction_classes
	maxQueryResult      = 64 << 10 // bytes returned per query
	expansionBudget     = 1 << 20  // bytes processed per query
	maxExpansionDepth   = 100      // macros within macros
)

// ReadSnapshot copies the configuration in the directory dir. It gets all files from readFile.
func ReadSnapshot(dir string, readFile func(path string) ([]byte, error)) (*Snapshot, error) {
	mainCF, err := readFile(path.Join(dir, "main.cf"))
	if err != nil {
		return nil, err
	}
	masterCF, err := readFile(path.Join(dir, "master.cf"))
	if err != nil {
		return nil, err
	}

	s := &Snapshot{
		Params:   parseSettings(strings.Join(logicalLines(string(mainCF)), "\n")),
		Services: logicalLines(string(masterCF)),
		Domains:  map[string][]string{},
	}
	s.Params["config_directory"] = dir
	delete(s.Params, "multi_instance_directories") // other instances are not copied

	// Fill in Postfix's defaults.
	hostname, _ := readFile("/etc/hostname")
	s.setDefault("myhostname", strings.TrimSpace(string(hostname)))
	_, domain, _ := strings.Cut(s.Params["myhostname"], ".")
	s.setDefault("mydomain", domain)
	for name, value := range paramDefaults {
		s.setDefault(name, value)
	}

	classes, _ := s.query([]string{"-x", "-h", "smtpd_restriction_classes"}) // on an error, later queries fail too
	if len(s.Services) > maxSnapshotServices || len(splitList(classes)) > maxSnapshotClasses {
		return nil, fmt.Errorf("its Postfix has more than %d services or %d restriction classes",
			maxSnapshotServices, maxSnapshotClasses)
	}

	mynetworks, _ := s.query([]string{"-x", "-h", "mynetworks"}) // MyNetworks repeats the query for its error
	s.Networks, s.NetworkNotes = parseNetworks(mynetworks, readFile)

	opts := &DiscoverOptions{Container: s}
	s.BCCAddresses = queryBCCAddresses(context.Background(), opts, readFile)
	s.DomainPatterns = queryDomainPatterns(context.Background(), opts, readFile)
	return s, s.copyTables(readFile)
}

// copyTables sets s.Domains from the lookup tables that the domain parameters refer to.
func (s *Snapshot) copyTables(readFile func(path string) ([]byte, error)) error {
	value, err := s.query(append([]string{"-x", "-h"}, domainParams...))
	if err != nil {
		return err
	}

	opened := 0
	for _, item := range splitList(value) {
		path, err := sourceFile(item)
		if err != nil || opened == maxSnapshotTables {
			continue
		}

		opened++
		text, err := readFile(path)
		if err != nil {
			continue // MailDomains reports the tables that are missing from s.Domains
		}

		// Alias tables also list email addresses, which the agent does not need.
		keys := firstWords(string(text))
		domains := slices.DeleteFunc(keys, func(key string) bool { return !IsDomain(resolve.NormalizeName(key)) })
		s.Domains[path] = domains[:min(len(domains), maxDomains)]
	}
	return nil
}

func (s *Snapshot) setDefault(name, value string) {
	if _, ok := s.Params[name]; !ok {
		s.Params[name] = value
	}
}

// logicalLines removes comments and joins continuation lines, which start with whitespace.
func logicalLines(text string) (lines []string) {
	var words []string
	flush := func() {
		if len(words) > 0 {
			lines = append(lines, strings.Join(words, " "))
			words = nil
		}
	}

	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		isContinuation := line[0] == ' ' || line[0] == '\t'
		if !isContinuation {
			flush()
		}
		words = append(words, fields...)
	}
	flush()
	return lines
}

// tableKeys returns the domains in a lookup table.
func (s *Snapshot) tableKeys(path string) ([]string, error) {
	if domains, ok := s.Domains[path]; ok {
		return domains, nil
	}
	return nil, errors.New("not a readable file in the container")
}

// serviceOverrides yields the parameters that "-o name=value" and "-o { name = value }" set in a line of master.cf.
func serviceOverrides(service string) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for {
			_, rest, found := strings.Cut(service, " -o")
			if !found {
				return
			}

			rest = strings.TrimLeft(rest, " ")
			setting, after, braced := cutBracketed(rest)
			if !braced {
				setting, _, _ = strings.Cut(rest, " ")
				after = rest[len(setting):]
			}

			name, value, ok := strings.Cut(setting, "=")
			if ok && !yield(strings.TrimSpace(name), strings.TrimSpace(value)) {
				return
			}
			service = after
		}
	}
}

// query returns what postconf would print for args. It supports parameter names and these options, and always expands
// $name in values, as -x does:
//
//	-h  print only the values, without "NAME ="
//	-M  print the services in master.cf
//	-P  print the parameters that the services override, as in "smtp/inet/NAME = VALUE"
func (s *Snapshot) query(args []string) (string, error) {
	if s.Params == nil {
		return "", fmt.Errorf("the container has no Postfix: %w", exec.ErrNotFound)
	}
	if slices.Contains(args, "-M") {
		return strings.Join(s.Services, "\n"), nil
	}

	e := expander{params: s.Params, budget: expansionBudget}
	if slices.Contains(args, "-P") {
		for _, service := range s.Services {
			fields := strings.SplitN(service, " ", 3) // name, type and the rest
			if len(fields) < 3 {
				continue
			}
			for name, value := range serviceOverrides(service) {
				e.write(fmt.Sprintf("%s/%s/%s = ", fields[0], fields[1], name))
				e.expand(value+"\n", 0)
			}
		}
	}

	valuesOnly := slices.Contains(args, "-h")
	for _, name := range args {
		if strings.HasPrefix(name, "-") {
			continue
		}
		if !valuesOnly {
			e.write(name + " = ")
		}
		e.expand(s.Params[name]+"\n", 0)
	}

	if e.budget < 0 || e.out.Len() > maxQueryResult {
		return "", errors.New("the container's main.cf has a parameter that is recursive or too large")
	}
	return e.out.String(), nil
}

// An expander replaces the macros in the value of a Postfix parameter, and collects the result in out:
//
//	$name, ${name}, $(name)    the value of the parameter
//	${name?text}               text if the parameter is not empty
//	${name:text}               text if it is empty
//	${name?{text}:{other}}     text if it is not empty, and otherwise other
//	$$                         a dollar sign
//
// Comparisons such as ${{$a} < {2} ? {x} : {y}} expand to nothing.
type expander struct {
	params map[string]string
	budget int // bytes that may still be read or written; negative once a limit has been exceeded
	out    strings.Builder
}

func (e *expander) write(text string) {
	e.budget -= len(text)
	if e.budget >= 0 {
		e.out.WriteString(text)
	}
}

// expand writes text with all macros replaced. depth is the number of macros that enclose text.
func (e *expander) expand(text string, depth int) {
	e.budget -= len(text) + 1
	if depth > maxExpansionDepth {
		e.budget = -1
	}

	for e.budget >= 0 {
		before, rest, found := strings.Cut(text, "$")
		e.write(before)
		if !found {
			return
		}

		if after, ok := strings.CutPrefix(rest, "$"); ok {
			e.write("$")
			text = after
			continue
		}

		macro, after, ok := cutBracketed(rest)
		if !ok {
			macro, after = cutName(rest)
		}
		e.expand(e.macroValue(macro), depth+1)
		text = after
	}
}

// macroValue returns the unexpanded text that replaces ${macro}.
func (e *expander) macroValue(macro string) string {
	name, condition := cutName(strings.TrimSpace(macro))
	value := e.params[name]
	condition = strings.TrimSpace(condition)
	if name == "" || condition == "" {
		return value
	}

	// The condition is an operator followed by plain text, by {text}, or by {text}:{alternative}.
	operator := condition[0]
	text := condition[1:]
	alternative := ""
	if inner, after, ok := cutBracketed(strings.TrimSpace(text)); ok {
		text = inner
		alternative, _, _ = cutBracketed(strings.TrimLeft(after, ": "))
	}

	// "?" chooses the text if the parameter is set, and ":" if it is empty.
	wantsSet := operator == '?'
	isSet := value != ""
	if isSet == wantsSet {
		return text
	}
	return alternative
}

// cutBracketed splits text that starts with "{" or "(" at the matching bracket, or at its end if there is none. For
// "{a{b}}c", it returns "a{b}" and "c". ok is false if text starts with another character.
func cutBracketed(text string) (inner, rest string, ok bool) {
	var closing byte
	switch {
	case strings.HasPrefix(text, "{"):
		closing = '}'
	case strings.HasPrefix(text, "("):
		closing = ')'
	default:
		return "", text, false
	}

	opening := text[0]
	depth := 0
	for i := range len(text) {
		if text[i] == opening {
			depth++
		} else if text[i] == closing {
			depth--
			if depth == 0 {
				return text[1:i], text[i+1:], true
			}
		}
	}
	return text[1:], "", true
}
