//! The build switch for fail points, with which the simulators break one safety rule of a protocol at a time.

/// Every check of a fail point starts with this constant, so that the compiler removes it from a release build.
pub(crate) const HAS_FAIL_POINTS: bool = cfg!(any(debug_assertions, feature = "fail-points"));

/// Returns its argument. Panics if that is a fail point, and this build would ignore it.
pub(crate) fn expect_supported<T>(fail_point: Option<T>) -> Option<T> {
    assert!(fail_point.is_none() || HAS_FAIL_POINTS, "this test needs `--features fail-points` in a release build");
    fail_point
}
