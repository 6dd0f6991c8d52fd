package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// partBytes is how much of an upload is in memory. S3 allows 10,000 parts, or 156 GiB.
	partBytes = 16 << 20
	// smallBytes is the size below which a file is sent in one request, without a part's buffer.
	smallBytes = 1 << 20
)

// wrongStyle matches the errors with which stores commonly refuse a bucket in the path.
var wrongStyle = regexp.MustCompile(`(?i)virtual.?host|path.?style|SecondLevelDomain`)

// bucket is the backend for a prefix in an S3-compatible store.
type bucket struct {
	at  Location
	env environment
}

// with calls f with a new client. Calls are rare, and a new client picks up a renewed CA bundle.
func (b bucket) with(f func(*minio.Client) error) error {
	client, err := b.env.client()
	if err != nil {
		return err
	}
	if err = f(client); err == nil {
		return nil
	}
	text := strings.TrimSuffix(err.Error(), ".")
	if code := minio.ToErrorResponse(err).Code; code == minio.NoSuchKey {
		return fs.ErrNotExist
	} else if code != "" {
		text += " (" + code + ")"
	}
	if wrongStyle.MatchString(text) {
		text += "; if the store expects the bucket in the host name, set AWS_S3_ADDRESSING_STYLE=virtual"
	}
	return errors.New(b.env.redact(text))
}

func (b bucket) list(ctx context.Context) (names []string, err error) {
	prefix := strings.TrimPrefix(b.at.Path+"/", "/")
	err = b.with(func(c *minio.Client) error {
		for object := range c.ListObjectsIter(ctx, b.at.Bucket, minio.ListObjectsOptions{Prefix: prefix + namePrefix}) {
			if object.Err != nil {
				return object.Err
			}
			names = append(names, strings.TrimPrefix(object.Key, prefix))
		}
		return nil
	})
	return names, err
}

func (b bucket) put(ctx context.Context, name string, from io.Reader) error {
	start, err := io.ReadAll(io.LimitReader(from, smallBytes))
	if err != nil {
		return err
	}
	body, size := io.Reader(bytes.NewReader(start)), int64(len(start))
	if size == smallBytes {
		body, size = io.MultiReader(body, from), -1
	}
	return b.with(func(c *minio.Client) error {
		// A bucket with Object Lock requires a checksum, and MD5 is the one that every store accepts.
		// The library streams to Google Cloud Storage in one request, for which it cannot compute it.
		checksum := size >= 0 || !s3utils.IsGoogleEndpoint(*c.EndpointURL())
		_, err := c.PutObject(ctx, b.at.Bucket, b.at.join(name).Path, body, size, minio.PutObjectOptions{PartSize: partBytes, SendContentMd5: checksum})
		return err
	})
}

func (b bucket) get(ctx context.Context, name string, to io.Writer) error {
	return b.with(func(c *minio.Client) error {
		body, info, _, err := minio.Core{Client: c}.GetObject(ctx, b.at.Bucket, b.at.join(name).Path, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer body.Close()
		if info.Size == 0 && name == "" {
			return minio.ErrorResponse{Code: minio.NoSuchKey} // SeaweedFS serves a prefix as an empty object.
		}
		_, err = io.Copy(to, body)
		return err
	})
}

func (b bucket) remove(ctx context.Context, name string) error {
	return ignoreMissing(b.with(func(c *minio.Client) error {
		return c.RemoveObject(ctx, b.at.Bucket, b.at.join(name).Path, minio.RemoveObjectOptions{})
	}))
}
