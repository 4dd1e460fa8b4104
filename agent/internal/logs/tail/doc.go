// Package tail follows the inputs that have a mail server's log: files, globs of files, the systemd journal, containers, a syslog
// socket and standard input. It hands whole lines, in batches, to one consumer. It does not know what they say.
//
// Each Batch has a Mark, which stands for all lines up to the last one of the batch. Commit it together with what the lines led
// to, and give the last one to Run after a restart. Then no line is lost or counted twice; the exceptions are listed at File.
//
//	in := tail.NewFile("/var/log/mail.log", tail.FileOptions{Log: log})
//	out := make(chan tail.Batch)
//	go func() { done <- in.Run(ctx, mark, out) }()
//	for b := range out { process(b.Lines); commit(b.Input, b.Mark) }
//
// # Files
//
//	tail.go        Input, Batch and Status
//	file*          log files: polling, reading, rotation, resuming, compressed files and glob patterns
//	journal*       the systemd journal, read through journalctl
//	container*     container logs
//	syslog*        the syslog socket
//	stdin.go       standard input
//	discover*      finding the logs of the installed mail servers
//	reverse*       reading logs backwards
//	history*       reading older logs, and how far back they go
//	inotify*       change notifications for directories
//	checkpoint.go  the encoding of a Mark for files
//	timezone.go    detecting the time zone of timestamps
//	pace.go        keeping several inputs at about the same log time
//
// Package mtaconf queries the other settings of the mail server.
package tail
