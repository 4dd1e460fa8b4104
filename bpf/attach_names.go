package bpf

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// DefaultInterfaces returns the names of all interfaces with a default route, IPv4 or IPv6, in any routing table. That
// is what "auto" stands for.
func DefaultInterfaces() ([]string, error) {
	links, err := listLinks()
	if err != nil {
		return nil, err
	}
	return new(uplinks).names(links)
}

func (u *uplinks) names(links []netlink.Link) ([]string, error) {
	indexes, err := u.find(links, time.Now())
	if err != nil {
		return nil, err
	}
	var names []string
	for _, index := range indexes {
		if link := byIndex(links, index); link != nil { // else it has just come, and Watch reports it
			names = append(names, link.Attrs().Name)
		}
	}
	if names == nil {
		return nil, noDefaultRoute(links)
	}
	slices.Sort(names)
	return names, nil
}

// ResolveInterfaces turns names, globs and "auto" (see [DefaultInterfaces]) into the names of interfaces that exist,
// sorted, each once. A glob matches no loopback interface, and no port of a bond that is in the result.
//
// It is an error if a name or "auto" stands for nothing. The interfaces that were found are returned with it. A glob
// may match nothing, because its interfaces may come later; that is an error only if nothing at all was found.
func ResolveInterfaces(specs []string) ([]string, error) {
	links, err := listLinks()
	if err != nil {
		return nil, err
	}
	names, _, err := new(uplinks).resolve(specs, links)
	return names, err
}

// resolve also returns which of the names are there because of "auto" alone.
func (u *uplinks) resolve(specs []string, links []netlink.Link) (names []string, auto map[string]bool, err error) {
	var errs []error
	var unmatched []string // globs
	auto = map[string]bool{}
	named := map[string]bool{}
	globbed := map[string]bool{}
	for _, spec := range specs {
		if spec == "auto" {
			found, err := u.names(links)
			for _, name := range found {
				auto[name] = true
			}
			errs = append(errs, err)
			continue
		}
		found, err := match(spec, links, named, globbed)
		switch {
		case err != nil:
			return nil, nil, err
		case found:
		case isGlob(spec):
			unmatched = append(unmatched, spec)
		default:
			errs = append(errs, noInterface(spec))
		}
	}
	for _, link := range links {
		name := link.Attrs().Name
		if bond := bondOf(links, link); bond != nil && !auto[name] {
			if b := bond.Attrs().Name; named[b] || auto[b] || globbed[b] {
				delete(globbed, name)
			}
		}
	}
	for _, set := range []map[string]bool{named, globbed, auto} {
		names = slices.AppendSeq(names, maps.Keys(set))
	}
	maps.DeleteFunc(auto, func(name string, _ bool) bool { return named[name] || globbed[name] })
	if len(names) == 0 {
		for _, spec := range unmatched {
			errs = append(errs, noInterface(spec))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), auto, errors.Join(errs...)
}

func isGlob(spec string) bool { return strings.ContainsAny(spec, "*?[") }

// match adds the interfaces that a name or a glob stands for to the set of its kind, and says whether there are any.
func match(spec string, links []netlink.Link, named, globbed map[string]bool) (found bool, err error) {
	for _, link := range links {
		name := link.Attrs().Name
		if name == spec {
			named[name], found = true, true
			continue
		}
		ok, err := path.Match(spec, name)
		if err != nil {
			return false, fmt.Errorf("find interface %q: bad pattern", spec)
		}
		if ok && isGlob(spec) && link.Attrs().RawFlags&unix.IFF_LOOPBACK == 0 {
			globbed[name], found = true, true
		}
	}
	return found, nil
}

// noDefaultRoute names the interfaces over which mail may come. The loopback is not among them.
func noDefaultRoute(links []netlink.Link) error {
	var names []string
	for _, link := range links {
		if a := link.Attrs(); a.RawFlags&unix.IFF_LOOPBACK == 0 && a.RawFlags&unix.IFF_UP != 0 {
			names = append(names, a.Name)
		}
	}
	text := "bring up the network: the agent looks again by itself"
	if names != nil {
		text = "name those over which mail comes in the config, as in interfaces: [" + someNames(names) + "]"
	}
	return hint(errors.New("find interfaces: there is no default route"), text)
}

func noInterface(name string) error {
	return hint(fmt.Errorf("find interface %s: there is none", name),
		"interfaces here: "+someNames(interfaceNames()))
}

// someNames lists the first ten: a host with containers has hundreds.
func someNames(names []string) string {
	if len(names) > 10 {
		return strings.Join(names[:10], ", ") + ", ..."
	}
	return strings.Join(names, ", ")
}

func interfaceNames() (names []string) {
	links, _ := listLinks()
	for _, link := range links {
		names = append(names, link.Attrs().Name)
	}
	return names
}
