use model::error::ErrorCode;

use super::*;

#[test]
fn a_job_has_at_most_as_many_tasks_as_an_answer_can_show() {
    // A running task takes some 800 bytes of JSON.
    assert!(MAX_JOB_TASKS as usize * 800 < gossip::frame::MAX_FRAME_BYTES);
    assert!(check_count(MAX_JOB_TASKS).is_ok());
    assert_eq!(check_count(MAX_JOB_TASKS + 1).err().map(|refusal| refusal.code), Some(ErrorCode::Invalid));
}
