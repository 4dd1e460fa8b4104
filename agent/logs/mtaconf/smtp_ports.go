package mtaconf

import (
	"context"
	"strconv"
	"strings"
)

// An smtpService is an smtpd or postscreen service in Postfix's master.cf, from a line such as:
//
//	submission  inet  n  -  y  -  100  smtpd
type smtpService struct {
	name         string // [ADDRESS:]PORT for a service of the kind "inet"
	kind         string // "inet" if it listens on a TCP port, or "pass" if postscreen hands clients to it
	maxProcesses string // a number, or "-" for the default
	command      string
}

// id returns the service's name in the form SERVICE/TYPE, as postconf prints it.
func (s smtpService) id() string { return s.name + "/" + s.kind }

// tcpPort returns the port of the service, if it listens on one.
func (s smtpService) tcpPort() (port uint16, ok bool) {
	port, ok = servicePort(s.name)
	return port, ok && s.kind == "inet"
}

// portNames maps the mail service names in /etc/services to their ports.
var portNames = map[string]uint16{"smtp": 25, "submission": 587, "smtps": 465, "submissions": 465, "urd": 465}

// servicePort returns the port of an inet service, whose name has the form [ADDRESS:]PORT.
func servicePort(service string) (port uint16, ok bool) {
	name := service[strings.LastIndex(service, ":")+1:]
	if p, err := strconv.ParseUint(name, 10, 16); err == nil {
		return uint16(p), true
	}
	port, ok = portNames[name]
	return port, ok
}

// smtpServices parses master.cf, whose columns are service, type, private, unprivileged, chroot, wakeup, maxproc and
// command (see master(5)).
func smtpServices(masterCF string) (list []smtpService) {
	for line := range strings.Lines(masterCF) {
		fields := strings.Fields(line)
		if len(fields) < 8 {
			continue
		}
		s := smtpService{name: fields[0], kind: fields[1], maxProcesses: fields[6], command: fields[7]}
		if s.command == "smtpd" || s.command == "postscreen" {
			list = append(list, s)
		}
	}
	return list
}

// SMTPPorts returns the ports of the services in Postfix's master.cf that accept SMTP over TCP, on any address.
func SMTPPorts(ctx context.Context, opts DiscoverOptions) (ports []uint16, err error) {
	services, err := opts.postconf(ctx, "-M")
	if err != nil {
		return nil, err
	}

	for _, s := range smtpServices(services) {
		if port, ok := s.tcpPort(); ok {
			ports = append(ports, port)
		}
	}
	return ports, nil
}
