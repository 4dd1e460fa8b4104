// Package tail follows log files through rotations and restarts, and reads standard input. File, Glob and Stdin
// implement stream.Input.
//
// # Terms
//
// A log is a path, such as /var/log/mail.log. Its current file is the one at that path. A rotation makes it a rotated
// file, such as mail.log.1, either by renaming it or by copying and then truncating it (logrotate's copytruncate).
//
// A checkpoint lists a read position for each open file of a log. A position identifies its file by the inode and by
// a hash of the file's first bytes, called its head. The consumer saves the checkpoint and returns it after a restart.
//
// # Files
//
//	file.go                     File, which follows one log
//	open.go, read.go            reading lines from open files
//	compressed.go               reading a compressed file like any other
//	poll.go                     detecting rotations
//	resume.go                   continuing at a checkpoint after a restart
//	locate.go, rotate.go        finding the rest of a rotated log for both, and ordering the rotated files
//	rewrite.go, fingerprint.go  recognizing an edited copy of a log
//	protect_home.go             logs that systemd hides from the agent
//	glob.go, glob_scan.go       Glob, which follows all files that match a pattern
//	synchronizer.go             keeping several files at about the same log time
//	stdin.go                    standard input
//
// Package record decodes the records of containers. Package oldlogs finds and decompresses rotated files.
package tail
