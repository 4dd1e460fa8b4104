package commands

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// This file parses command arguments that are IP addresses or host names.

// maxAddrsPerName is the maximum number of addresses that a host name expands to.
const maxAddrsPerName = 16

// trimBrackets removes the brackets from an address that was copied from a log, where Postfix writes [192.0.2.7].
func trimBrackets(s string) string { return strings.TrimSuffix(strings.TrimPrefix(s, "["), "]") }

// forEachAddrArg resolves the command's arguments and calls show for each address, with a blank line between the
// outputs.
func (c *ctl) forEachAddrArg(x *cli.Context, show func(a string) error) error {
	list, err := c.resolveNames(x.Context, x.Args().Slice())
	if err != nil {
		return err
	}
	for i, a := range list {
		if i > 0 && !c.jsonMode {
			fmt.Fprintln(c.out)
		}
		if err := show(a); err != nil {
			return err
		}
	}
	return nil
}

// resolveNames returns list with each host name replaced by its addresses.
func (c *ctl) resolveNames(ctx context.Context, list []string) (out []string, err error) {
	for _, s := range list {
		s = trimBrackets(s)
		if strings.Contains(s, "@") {
			return nil, newUsageError("find the client's IP address in the mail log; see `mxshieldctl manual unblock`", "%q is an email address, not an IP address", s)
		}
		if !isDomainName(s) {
			out = append(out, s)
			continue
		}
		found, err := c.resolve(ctx, s)
		if err != nil {
			return nil, newUsageError("for a mail domain, give the IP address or host name of its mail server", "%q is not an IP address or a resolvable host name: %v", s, err)
		}
		fmt.Fprintf(c.err, "%s resolves to %s\n", s, strings.Join(found, ", "))
		out = append(out, found...)
	}
	return out, nil
}

// requireAddrs returns the arguments as addresses, and rejects host names. Commands that make changes use it, because a
// name may resolve differently an hour later.
func (c *ctl) requireAddrs(ctx context.Context, command string, list []string) (out []string, err error) {
	for _, s := range list {
		s = trimBrackets(s)
		switch {
		case strings.Contains(s, ","):
			several := strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == ',' }), " ")
			return nil, newUsageError(fmt.Sprintf("separate IP addresses with spaces: mxshieldctl %s %.80s", command, several), "unexpected comma in %.80q", s)
		case command == "allow add" && control.IsName(s):
			return nil, newUsageError(fmt.Sprintf("run `mxshieldctl allow add %.80s`", s), "%.80q is a DNS-based entry and must be added in a separate command", s)
		case isDomainName(s):
			help := fmt.Sprintf("run `mxshieldctl why %s` to find the IP addresses that send its mail", s)
			if found, err := c.resolve(ctx, s); err == nil {
				help += fmt.Sprintf("; to use the IP addresses that it resolves to now, run `mxshieldctl %s %s`", command, strings.Join(found, " "))
			}
			return nil, newUsageError(help, "%q is a host name, not an IP address", s)
		}
		out = append(out, s)
	}
	return out, nil
}

// isDomainName reports whether s looks like a fully qualified domain name.
func isDomainName(s string) bool {
	low := strings.ToLower(s)
	const letters = "abcdefghijklmnopqrstuvwxyz"
	return len(s) < 254 && strings.Contains(s, ".") && strings.ContainsAny(low, letters) && strings.Trim(low, letters+"0123456789-_.") == ""
}

func lookupHost(ctx context.Context, name string) (list []string, err error) {
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		if d, ok := errors.AsType[*net.DNSError](err); ok {
			return nil, errors.New(d.Err)
		}
		return nil, err
	}
	for _, a := range found {
		if t := a.Unmap().WithZone("").String(); !slices.Contains(list, t) && len(list) < maxAddrsPerName {
			list = append(list, t)
		}
	}
	return list, nil
}
