// Package containers finds mail servers that run in containers, so that the agent can protect them like a mail server
// on the host: close the connections of blocked clients, detect floods, and use Postfix's settings. It works with any
// container runtime, because it uses only the kernel's view of processes, interfaces and connections. It also
// finds the SMTP listeners, on the host and in containers, that the filter does not protect, and decides which of the
// mail servers that are installed on the host run.
//
// Entering a container needs privileges that the agent lacks. The root helper (see package privsep) therefore calls
// Inspect and passes the result, with open files, to the agent's Tracker. Neither the agent nor a container is trusted:
//
//   - The request has no arguments. The helper takes the ports from root's config and chooses the namespaces itself.
//   - A container is a network namespace at the other end of one of the host's veth interfaces, or with a macvlan or
//     ipvlan interface whose parent belongs to the host. Only root can create such an interface, so a local user cannot
//     pose as a mail server.
//   - The helper runs nothing from a container. It reads main.cf, master.cf and the tables of domains as regular files
//     of limited size, and resolves their paths inside the container's root.
//
// # Files
//
//	inspect.go     the steps and limits of an inspection, which runs as root
//	namespaces.go  the search for containers among the network namespaces
//	macvlan.go     containers on macvlan and ipvlan networks
//	processes.go   the processes of a network namespace
//	postfix.go     reading Postfix's configuration from a container
//	listeners.go   recognizing SMTP listeners on ports that are not protected
//	select.go      deciding which containers serve the protected ports
//	running.go     deciding which of the host's mail servers run
//	tracker.go     following containers as they start and stop
//	schedule.go    how often the Tracker inspects
//	gateway.go     the warning about attackers that are hidden behind a container's gateway
//	status.go      the status line, and notes about what is unknown or not protected
package containers
