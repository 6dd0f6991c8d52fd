//go:build !unix

package operatortoken

import "io/fs"

// On Windows, the access lists of the profile and the temporary directory exclude other accounts.
func isOwn(fs.FileInfo) bool     { return true }
func isPrivate(fs.FileInfo) bool { return true }
