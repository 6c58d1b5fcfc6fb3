//! The two versions of remote write, and the points of their series.

/// The bit pattern of Prometheus' stale marker, a special NaN that ends a series.
pub const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Remote write 1.0, `prometheus.WriteRequest`.
    V1,
    /// Remote write 2.0, `io.prometheus.write.v2.Request`.
    V2,
}

/// Kinds of points in a series. Each has a time, and a field of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    Sample,
    /// A native histogram.
    Histogram,
    Exemplar,
}

impl Protocol {
    /// Field of a request that holds a series.
    pub(super) fn series_field(self) -> u32 {
        match self {
            Protocol::V1 => 1,
            Protocol::V2 => 5,
        }
    }

    /// True if this field of a request holds the metadata of a metric, as only version 1 has it.
    pub(super) fn is_metadata(self, request_field: u32) -> bool {
        self == Protocol::V1 && request_field == 3
    }

    /// Kind of the point in this field of a series, if it is one.
    #[inline]
    pub(super) fn point(self, series_field: u32) -> Option<Point> {
        match (self, series_field) {
            (_, 2) => Some(Point::Sample),
            (Protocol::V1, 3) | (Protocol::V2, 4) => Some(Point::Exemplar),
            (Protocol::V1, 4) | (Protocol::V2, 3) => Some(Point::Histogram),
            _ => None,
        }
    }

    /// Field of a series that holds this kind of point.
    pub(super) fn point_field(self, point: Point) -> u32 {
        match (self, point) {
            (_, Point::Sample) => 2,
            (Protocol::V1, Point::Exemplar) | (Protocol::V2, Point::Histogram) => 3,
            (Protocol::V1, Point::Histogram) | (Protocol::V2, Point::Exemplar) => 4,
        }
    }
}

impl Point {
    /// Field of a point that holds its value, or the sum of a histogram.
    #[inline]
    pub(super) fn value_field(self) -> u32 {
        match self {
            Point::Sample => 1,
            Point::Exemplar => 2,
            Point::Histogram => 3,
        }
    }

    /// Field of a point that holds its time, the same in both versions.
    #[inline]
    pub(super) fn timestamp_field(self) -> u32 {
        match self {
            Point::Sample => 2,
            Point::Exemplar => 3,
            Point::Histogram => 15,
        }
    }
}
