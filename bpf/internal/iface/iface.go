// Package iface selects network interfaces by the names, globs and "auto" of the config, and tells how VLAN devices and
// bonds are stacked on them.
package iface

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/route"
	"github.com/mxshield/mxshield/bpf/internal/rtnl"
)

var (
	// ErrNotFound is wrapped by the error for a name or glob that matches no interface.
	ErrNotFound = errors.New("not found")
	// ErrNoDefaultRoute means that "auto" selects no interface.
	ErrNoDefaultRoute = errors.New("cannot detect the interfaces to protect: no default route")
)

// NotFoundError returns the error for a name or glob that matches no interface.
func NotFoundError(spec string) error { return fmt.Errorf("interface %s %w", spec, ErrNotFound) }

// A List holds the interfaces of a network namespace at one moment.
type List []netlink.Link

// All returns the interfaces in the network namespace of the calling thread.
func All() (List, error) {
	links, err := rtnl.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return links, nil
}

// ByIndex returns the interface with the given index, or nil.
func (l List) ByIndex(index int) netlink.Link {
	for _, link := range l {
		if link.Attrs().Index == index {
			return link
		}
	}
	return nil
}

// ByName returns the interface with the given name, or nil.
func (l List) ByName(name string) netlink.Link {
	for _, link := range l {
		if link.Attrs().Name == name {
			return link
		}
	}
	return nil
}

// Uplinks returns the sorted names of the interfaces with a default route.
func (l List) Uplinks(routes *route.Finder) ([]string, error) {
	indexes, err := routes.Uplinks(l)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, index := range indexes {
		// Skip an interface that was added after the list was made.
		if link := l.ByIndex(index); link != nil {
			names = append(names, link.Attrs().Name)
		}
	}
	if names == nil {
		return nil, ErrNoDefaultRoute
	}

	slices.Sort(names)
	return names, nil
}

// Select expands names, globs and "auto" into a sorted list of interface names without duplicates. "auto" stands for
// the interfaces with a default route. A glob matches neither loopback interfaces nor the ports of a bond that is in
// the result. The set auto holds the interfaces that only "auto" has selected.
//
// For example, if eth0 has the default route, the specs "auto" and "wg*" may give the names eth0, wg0 and wg1, of which
// eth0 is in auto.
//
// There is an error for each name or "auto" that matches nothing. A glob that matches nothing is an error only if the
// whole result is empty.
func (l List) Select(specs []string, routes *route.Finder) (names []string, auto map[string]bool, errs []error) {
	// Each of these sets holds the interfaces that one kind of spec has selected.
	auto = map[string]bool{}
	named := map[string]bool{}
	globbed := map[string]bool{}
	var globErrs []error

	for _, spec := range specs {
		if spec == "auto" {
			uplinks, err := l.Uplinks(routes)
			if err != nil {
				errs = append(errs, err)
			}
			for _, name := range uplinks {
				auto[name] = true
			}
			continue
		}

		matches, err := l.match(spec)
		if err != nil {
			return nil, nil, []error{err}
		}
		for _, name := range matches {
			if name == spec {
				named[name] = true
			} else {
				globbed[name] = true
			}
		}

		if matches != nil {
			continue
		}
		if isGlob(spec) {
			globErrs = append(globErrs, NotFoundError(spec))
		} else {
			errs = append(errs, NotFoundError(spec))
		}
	}

	// The program on a bond sees the packets of all its ports, so globs need not select the ports of a selected bond.
	for _, link := range l {
		port := link.Attrs().Name
		bond := l.BondOf(link)
		if bond == nil || auto[port] {
			continue
		}
		if bondName := bond.Attrs().Name; named[bondName] || auto[bondName] || globbed[bondName] {
			delete(globbed, port)
		}
	}

	// Merge the three sets, and leave in auto only what no name or glob has selected.
	maps.DeleteFunc(auto, func(name string, _ bool) bool { return named[name] || globbed[name] })
	selected := maps.Clone(named)
	maps.Copy(selected, globbed)
	maps.Copy(selected, auto)
	if len(selected) == 0 {
		errs = append(errs, globErrs...)
	}
	return slices.Sorted(maps.Keys(selected)), auto, errs
}

func isGlob(spec string) bool { return strings.ContainsAny(spec, "*?[") }

// match returns the names of the interfaces that spec matches, exactly or as a glob.
func (l List) match(spec string) (names []string, err error) {
	for _, link := range l {
		name := link.Attrs().Name
		if name == spec {
			names = append(names, name)
			continue
		}

		ok, err := path.Match(spec, name)
		if err != nil {
			return nil, fmt.Errorf("invalid interface pattern %q", spec)
		}
		isLoopback := link.Attrs().RawFlags&unix.IFF_LOOPBACK != 0
		if ok && isGlob(spec) && !isLoopback {
			names = append(names, name)
		}
	}
	return names, nil
}
