//! Finds imports and exports in the state.

use specs::id::{JobId, Revision};
use specs::wire::bucket::{BucketTaskId, BucketTryId};

use super::BucketTask;
use crate::state::AgreedState;

impl AgreedState {
    /// The task, whether it is open or has ended.
    #[must_use]
    pub fn bucket_task(&self, id: BucketTaskId) -> Option<&BucketTask> {
        self.open_bucket_tasks.get(&id).or_else(|| self.ended_bucket_tasks.get(&id))
    }

    /// The task of a try that is still running.
    pub fn task_of_try(&self, id: BucketTryId) -> Option<&BucketTask> {
        let task = self.open_bucket_tasks.get(&id.task)?;
        (task.running_try()?.started_in == id.started_in).then_some(task)
    }

    /// The exports of `job` or, without one, the imports of the admission. They are in the order of
    /// the job's spec.
    pub fn bucket_tasks_of(
        &self,
        admission: Revision,
        job: Option<JobId>,
    ) -> impl Iterator<Item = (BucketTaskId, &BucketTask)> {
        let ids = (0..).map(move |position| BucketTaskId { admission, job, position });
        ids.map_while(|id| Some((id, self.bucket_task(id)?)))
    }
}
