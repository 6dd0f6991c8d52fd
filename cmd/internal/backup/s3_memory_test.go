package backup

import (
	"bufio"
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// memoryS3 has the calls of the S3 API that a Store makes, for the bucket "backups". Like a bucket with Object
// Lock, it requires Content-MD5. It checks the access key, but not the signature.
type memoryS3 struct {
	mu      sync.Mutex // guards the fields below
	objects map[string][]byte
	uploads map[string]map[int][]byte // the parts of each incomplete upload, by its ID
}

const (
	minPartBytes = 5 << 20 // for every part but the last
	pageKeys     = 3       // S3 may return fewer keys than the client asks for
)

func newMemoryS3() *memoryS3 {
	return &memoryS3{objects: map[string][]byte{}, uploads: map[string]map[int][]byte{}}
}

func s3Error(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>The request failed.</Message></Error>", code)
}

func (m *memoryS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := readPayload(r)
	sum, query := md5.Sum(body), r.URL.Query()
	bucket, key, _ := strings.Cut(r.URL.Path[1:], "/")
	m.mu.Lock()
	defer m.mu.Unlock()
	w.Header().Set("ETag", fmt.Sprintf(`"%x"`, sum))
	switch object, exists := m.objects[key]; {
	case err != nil:
		s3Error(w, http.StatusBadRequest, "IncompleteBody")
	case !strings.Contains(r.Header.Get("Authorization"), "Credential="+accessKey+"/"):
		s3Error(w, http.StatusForbidden, "InvalidAccessKeyId")
	case bucket != "backups":
		s3Error(w, http.StatusNotFound, "NoSuchBucket")
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]):
		s3Error(w, http.StatusBadRequest, "BadDigest")
	case query.Has("location"):
		io.WriteString(w, "<LocationConstraint/>")
	case query.Get("list-type") == "2":
		m.list(w, query.Get("prefix"), query.Get("continuation-token"))
	case query.Has("uploads"):
		id := strconv.Itoa(len(m.uploads))
		m.uploads[id] = map[int][]byte{}
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%s</UploadId></InitiateMultipartUploadResult>", id)
	case query.Has("uploadId"):
		m.continueUpload(w, r, key, body)
	case r.Method == http.MethodPut:
		m.objects[key] = body
	case r.Method == http.MethodDelete:
		delete(m.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case !exists:
		s3Error(w, http.StatusNotFound, "NoSuchKey")
	default:
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(object))
	}
}

// readPayload also reads the encoding aws-chunked, in which each chunk follows a line "SIZE;chunk-signature=...".
func readPayload(r *http.Request) ([]byte, error) {
	if !strings.HasPrefix(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING-") {
		return io.ReadAll(r.Body)
	}
	var payload bytes.Buffer
	for from := bufio.NewReader(r.Body); ; {
		var size int64
		line, _ := from.ReadString('\n') // An incomplete line fails below.
		if _, err := fmt.Sscanf(line, "%x;", &size); err != nil || size == 0 {
			return payload.Bytes(), err
		}
		if _, err := io.CopyN(&payload, from, size); err != nil {
			return nil, err
		}
		from.Discard(len("\r\n"))
	}
}

func (m *memoryS3) list(w http.ResponseWriter, prefix, after string) {
	var page struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		Contents              []struct{ Key string }
		IsTruncated           bool
		NextContinuationToken string
	}
	for _, key := range slices.Sorted(maps.Keys(m.objects)) {
		if key <= after || !strings.HasPrefix(key, prefix) {
			continue
		}
		if page.IsTruncated = len(page.Contents) == pageKeys; page.IsTruncated {
			page.NextContinuationToken = page.Contents[pageKeys-1].Key
			break
		}
		page.Contents = append(page.Contents, struct{ Key string }{key})
	}
	xml.NewEncoder(w).Encode(page)
}

func (m *memoryS3) continueUpload(w http.ResponseWriter, r *http.Request, key string, body []byte) {
	id := r.URL.Query().Get("uploadId")
	switch parts := m.uploads[id]; {
	case parts == nil:
		s3Error(w, http.StatusNotFound, "NoSuchUpload")
	case r.Method == http.MethodPut:
		number, _ := strconv.Atoi(r.URL.Query().Get("partNumber")) // A wrong number loses the part.
		parts[number] = body
	case r.Method == http.MethodDelete:
		m.uploads[id] = nil
		w.WriteHeader(http.StatusNoContent)
	default:
		var listed struct{ Part []struct{ PartNumber int } }
		if xml.Unmarshal(body, &listed) != nil {
			s3Error(w, http.StatusBadRequest, "MalformedXML")
			return
		}
		var object []byte
		for i, p := range listed.Part {
			if i < len(listed.Part)-1 && len(parts[p.PartNumber]) < minPartBytes {
				s3Error(w, http.StatusBadRequest, "EntityTooSmall")
				return
			}
			object = append(object, parts[p.PartNumber]...)
		}
		m.objects[key], m.uploads[id] = object, nil
		io.WriteString(w, "<CompleteMultipartUploadResult><Bucket>backups</Bucket></CompleteMultipartUploadResult>")
	}
}
