package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file parses command arguments that are IP addresses or host names. A query such as `lookup mx.example.org`
// replaces the name by its addresses (resolveNames). A change such as `block mx.example.org` is rejected with a hint
// (requireAddrs). Neither function validates the addresses; the agent does that.

// maxAddrsPerName is the maximum number of addresses that a host name expands to.
const maxAddrsPerName = 16

// trimBrackets removes the brackets from an address that was copied from a log, where Postfix writes [192.0.2.7].
func trimBrackets(s string) string { return strings.TrimSuffix(strings.TrimPrefix(s, "["), "]") }

// resolveNames returns args with each host name replaced by its addresses. It prints each replacement to standard
// error.
func (c *ctl) resolveNames(ctx context.Context, args []string) (addrs []string, err error) {
	for _, arg := range args {
		arg = trimBrackets(arg)
		if strings.Contains(arg, "@") {
			return nil, newUsageError("find the client's IP address in the mail log; see `mxshieldctl manual unblock`",
				"%q is an email address, not an IP address", arg)
		}
		if !isDomainName(arg) {
			addrs = append(addrs, arg)
			continue
		}

		answer, err := c.diagnoseUnlessHostName(ctx, arg)
		if err != nil {
			return nil, err
		}
		found, err := c.resolveHost(ctx, arg, answer)
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, found...)
	}
	return addrs, nil
}

// diagnoseUnlessHostName is like diagnose, but returns nil if name is clearly no login name. A diagnosis searches the
// mail logs of all nodes, which can take seconds.
func (c *ctl) diagnoseUnlessHostName(ctx context.Context, name string) (*control.Answer, error) {
	if control.HasTopLevelDomain(name) {
		var matches control.Accounts
		login := strings.TrimSuffix(name, ".")
		err := c.get(ctx, "/v1/accounts", url.Values{"login": {login}}, &matches)
		if err == nil && len(matches.Accounts) == 0 {
			return nil, nil
		}
	}
	return c.diagnose(ctx, name)
}

// mayBeLoginName reports whether a name such as john.doe must be kept from the resolver. answer is the agent's
// diagnosis of the name, and may be nil.
func mayBeLoginName(name string, answer *control.Answer) bool {
	return answer != nil && answer.Account || !control.HasTopLevelDomain(name)
}

// findHostAddrs returns the addresses of a name. If it may be a login name, these are only the addresses that the agent
// has resolved, as it does for a name in the site's own domains. answer is as for mayBeLoginName.
func (c *ctl) findHostAddrs(ctx context.Context, name string, answer *control.Answer) ([]string, error) {
	if mayBeLoginName(name, answer) {
		if answer == nil || len(resolvedAddrs(answer)) == 0 {
			return nil, newUsageError(fmt.Sprintf("give an IP address, or run `mxshieldctl why %s`", name),
				"%q is not an IP address, and is not resolved because it may be a login name", name)
		}
		return resolvedAddrs(answer), nil
	}

	addrs, err := c.resolve(ctx, name)
	if err != nil {
		return nil, newUsageError("for a mail domain, give the IP address or host name of its mail server",
			"%q is not an IP address or a resolvable host name: %v", name, err)
	}
	return addrs, nil
}

// resolveHost is like findHostAddrs, and also prints the addresses to standard error.
func (c *ctl) resolveHost(ctx context.Context, name string, answer *control.Answer) ([]string, error) {
	addrs, err := c.findHostAddrs(ctx, name, answer)
	if err != nil {
		return nil, err
	}
	c.notef("%s resolves to %s", name, strings.Join(addrs, ", "))
	return addrs, nil
}

// requireAddrs returns the arguments as addresses, and rejects host names. Commands that make changes use it, because a
// name may resolve differently an hour later. command, such as "allow add", is used in the hints.
func (c *ctl) requireAddrs(ctx context.Context, command string, args []string) (addrs []string, err error) {
	for _, arg := range args {
		arg = trimBrackets(arg)
		switch {
		case strings.Contains(arg, ","):
			spaced := strings.Join(strings.FieldsFunc(arg, func(r rune) bool { return r == ',' }), " ")
			help := fmt.Sprintf("separate IP addresses with spaces: mxshieldctl %s %.80s", command, spaced)
			return nil, newUsageError(help, "unexpected comma in %.80q", arg)
		case command == "allow add" && control.IsName(arg): // such as spf:example.org
			help := fmt.Sprintf("run `mxshieldctl allow add %.80s`", arg)
			return nil, newUsageError(help, "%.80q is a DNS-based entry and must be added in a separate command", arg)
		case command == "unblock" && strings.Contains(arg, "@"):
			answer, _ := c.diagnose(ctx, arg) // it only improves the hint
			help := cmp.Or(suggestUnblock(arg, answer),
				fmt.Sprintf("run `mxshieldctl why %.80s` to find its IP addresses", quoteShellWord(arg)))
			return nil, newUsageError(help, "%.80q is an email address, not an IP address", arg)
		case isDomainName(arg):
			return nil, newUsageError(c.hintForName(ctx, command, arg), "%q is a host name, not an IP address", arg)
		}
		addrs = append(addrs, arg)
	}
	return addrs, nil
}

// hintForName returns the hint for a name that was given to a command that takes only addresses.
func (c *ctl) hintForName(ctx context.Context, command, name string) string {
	help := fmt.Sprintf("run `mxshieldctl why %s` to find the IP addresses that send its mail", name)
	answer, err := c.diagnose(ctx, name)
	if err != nil {
		return help
	}

	if command == "unblock" {
		help = cmp.Or(suggestUnblock(name, answer), help)
	}
	if found, err := c.findHostAddrs(ctx, name, answer); err == nil {
		help += fmt.Sprintf("; to use the IP addresses that it resolves to now, run `mxshieldctl %s %s`",
			command, strings.Join(found, " "))
	}
	return help
}

// suggestUnblock returns a hint with the blocked addresses in the diagnosis of a name, or "" if there are none. answer
// may be nil.
func suggestUnblock(name string, answer *control.Answer) string {
	if answer == nil {
		return ""
	}

	var blocked []string
	for _, sender := range answer.Senders {
		if sender.Undo != "" {
			blocked = append(blocked, control.ShortPrefix(sender.Prefix))
		}
	}
	if len(blocked) == 0 {
		return ""
	}

	const maxShown = 10
	return fmt.Sprintf("check its blocked IP addresses with `mxshieldctl why %s`, and run `mxshieldctl unblock %s`",
		quoteShellWord(name), strings.Join(blocked[:min(len(blocked), maxShown)], " "))
}

// isDomainName reports whether s looks like a fully qualified domain name.
func isDomainName(s string) bool {
	const maxLength = 253
	hasLetter := strings.ContainsAny(strings.ToLower(s), letters)
	return len(s) <= maxLength && strings.Contains(s, ".") && hasLetter && isAlphanumericOr(s, "-_.")
}

// lookupHost returns up to maxAddrsPerName distinct IP addresses of a host name.
func lookupHost(ctx context.Context, name string) (addrs []string, err error) {
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if dnsErr, ok := errors.AsType[*net.DNSError](err); ok {
		return nil, errors.New(dnsErr.Err) // only the cause, such as "no such host"; the caller adds the name
	}
	if err != nil {
		return nil, err
	}

	for _, addr := range found {
		text := addr.Unmap().WithZone("").String()
		if len(addrs) < maxAddrsPerName && !slices.Contains(addrs, text) {
			addrs = append(addrs, text)
		}
	}
	return addrs, nil
}

// isAddress reports whether s is an IP address or a CIDR range, with or without brackets.
func isAddress(s string) bool {
	_, err := block.ParsePrefix(trimBrackets(s))
	return err == nil
}
