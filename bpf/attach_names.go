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

// DefaultInterfaces returns the names of all interfaces with an IPv4 or IPv6 default route in any routing table. These
// are the interfaces that "auto" selects.
func DefaultInterfaces() ([]string, error) {
	links, err := listLinks()
	if err != nil {
		return nil, err
	}
	return new(uplinkFinder).uplinkNames(links)
}

func (u *uplinkFinder) uplinkNames(links []netlink.Link) ([]string, error) {
	indexes, err := u.findUplinks(links, time.Now())
	if err != nil {
		return nil, err
	}
	var names []string
	for _, index := range indexes {
		// Skip an interface that was added after the interfaces were listed. The function Watch will report it.
		if link := linkByIndex(links, index); link != nil {
			names = append(names, link.Attrs().Name)
		}
	}
	if names == nil {
		return nil, noDefaultRouteError(links)
	}
	slices.Sort(names)
	return names, nil
}

// ResolveInterfaces expands names, globs and "auto" (see [DefaultInterfaces]) into a sorted list of existing interfaces
// without duplicates. A glob matches neither loopback interfaces nor the ports of a bond that is in the result.
//
// If a name or "auto" matches nothing, it returns an error along with the interfaces that were found. A glob may match
// nothing, because its interfaces may appear later. That is an error only if the whole result is empty.
func ResolveInterfaces(specs []string) ([]string, error) {
	links, err := listLinks()
	if err != nil {
		return nil, err
	}
	names, _, err := new(uplinkFinder).resolve(specs, links)
	return names, err
}

// resolve expands names, globs and "auto" into interface names, as described at [ResolveInterfaces]. It also returns
// the set of interfaces that were selected only by "auto".
func (u *uplinkFinder) resolve(specs []string, links []netlink.Link) (names []string, auto map[string]bool, err error) {
	var errs []error
	var unmatched []string // globs that matched no interface
	auto = map[string]bool{}
	named := map[string]bool{}
	globbed := map[string]bool{}
	for _, spec := range specs {
		if spec == "auto" {
			found, err := u.uplinkNames(links)
			for _, name := range found {
				auto[name] = true
			}
			errs = append(errs, err)
			continue
		}
		found, err := matchInterfaces(spec, links, named, globbed)
		switch {
		case err != nil:
			return nil, nil, err
		case found:
		case isGlob(spec):
			unmatched = append(unmatched, spec)
		default:
			errs = append(errs, noInterfaceError(spec))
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
			errs = append(errs, noInterfaceError(spec))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), auto, errors.Join(errs...)
}

func isGlob(spec string) bool { return strings.ContainsAny(spec, "*?[") }

// matchInterfaces records the interfaces that match spec, and reports whether there are any. An exact match is added to
// the named parameter, and a glob match to the globbed parameter.
func matchInterfaces(spec string, links []netlink.Link, named, globbed map[string]bool) (found bool, err error) {
	for _, link := range links {
		name := link.Attrs().Name
		if name == spec {
			named[name] = true
			found = true
			continue
		}
		ok, err := path.Match(spec, name)
		if err != nil {
			return false, fmt.Errorf("invalid interface pattern %q", spec)
		}
		if ok && isGlob(spec) && link.Attrs().RawFlags&unix.IFF_LOOPBACK == 0 {
			globbed[name] = true
			found = true
		}
	}
	return found, nil
}

// noDefaultRouteError returns an error whose hint lists the non-loopback interfaces on which mail may arrive.
func noDefaultRouteError(links []netlink.Link) error {
	var names []string
	for _, link := range links {
		if a := link.Attrs(); a.RawFlags&unix.IFF_LOOPBACK == 0 && a.RawFlags&unix.IFF_UP != 0 {
			names = append(names, a.Name)
		}
	}
	text := "bring up the network; the agent retries automatically"
	if names != nil {
		text = "list the interfaces that receive mail in the config, such as interfaces: [" + joinFirstNames(names) + "]"
	}
	return withHint(errors.New("cannot detect the interfaces to protect: no default route"), text)
}

func noInterfaceError(name string) error {
	return withHint(fmt.Errorf("interface %s not found", name),
		"available interfaces: "+joinFirstNames(interfaceNames()))
}

// joinFirstNames joins the first ten names. A host with containers can have hundreds of interfaces.
func joinFirstNames(names []string) string {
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
