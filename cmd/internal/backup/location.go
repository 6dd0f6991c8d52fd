package backup

import (
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// Location is a path in the file system or in an S3 bucket.
type Location struct {
	Bucket string // empty for the file system
	Path   string // in a bucket, without a leading or trailing slash
}

var urlScheme = regexp.MustCompile(`^(?i:[a-z][a-z0-9+]*://|s3:)`)

// ParseLocation reads a path or s3://bucket/prefix. Its errors never quote credentials in a URL.
func ParseLocation(text string) (Location, error) {
	if !urlScheme.MatchString(text) {
		return Location{Path: text}, nil
	}
	rest, ok := strings.CutPrefix(text, "s3://")
	if !ok {
		return Location{}, errors.New("expected a path or s3://bucket/prefix; set the address of an S3-compatible store in AWS_ENDPOINT_URL")
	}
	bucket, prefix, _ := strings.Cut(rest, "/")
	if strings.ContainsAny(bucket, ":@") || strings.Contains(rest, "?") {
		return Location{}, errors.New("expected s3://bucket/prefix without credentials, a port or options; " +
			"set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION instead")
	}
	if err := s3utils.CheckValidBucketName(bucket); err != nil {
		return Location{}, fmt.Errorf("bucket %q: %s", bucket, strings.ToLower(err.Error()))
	}
	return Location{Bucket: bucket, Path: path.Clean("/" + prefix)[1:]}, nil
}

// String returns the form that ParseLocation reads.
func (l Location) String() string {
	if l.Bucket == "" {
		return l.Path
	}
	return "s3://" + path.Join(l.Bucket, l.Path)
}

func (l Location) join(name string) Location {
	if l.Bucket == "" {
		return Location{Path: filepath.Join(l.Path, name)}
	}
	return Location{l.Bucket, path.Join(l.Path, name)}
}
