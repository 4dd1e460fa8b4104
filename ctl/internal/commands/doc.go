// Package commands implements mxshieldctl, with one file per command or group of commands. A function such as
// listCommand declares a command, and a method of ctl runs it. Commands send requests through an agentClient, which
// falls back to the state file and the pinned BPF maps if the agent is unreachable. They print tables or JSON to a
// terminal. The scripts in testdata/script exercise every command, and a test reports the commands that they miss.
//
// The exit codes are:
//
//	0  success
//	1  failure
//	2  invalid command line
//	3  the agent is unreachable
//	4  rejected by a safety rule: an address that is never blocked, an allowlist entry in the config file,
//	   or a key that other users could read or that only root may change
//	5  the sender is blocked (only for `why --exit-code`)
//
// # Files
//
//	main.go           the entry point
//	app.go            global flags, the list of commands, argument checks and exit codes
//	flag_order.go     flags that follow positional arguments
//	usage.go          suggestions for unknown commands
//	cmd_*             one command, or one group of commands
//	output_*          tables, formatting, escaping, the terminal and the pager
//	prompt.go         confirmation prompts
//	agent_client.go   the agentClient and its offline fallback
//	helpdesk.go       the choice of a socket for users with fewer rights, and the ticket flag
//	fetch_entries.go  fetching long lists
//	single_change.go  one change, and the explanation of its result
//	bulk_changes.go   changes to many prefixes at once
//	list_input.go     reading lists from files and pipes
//	address_args.go   IP addresses and host names as arguments
package commands
